# Three nodes with TLS and users on this machine. You need only Docker:
#
#   docker compose up -d
#   docker compose run --rm client sh -c 'ferry queue create orders && ferry publish orders "two chairs"'
#
# Each node gets only its own directory of ./secure. Clients on this machine connect to
# 127.0.0.1; the nodes connect to each other by the names below. The nodes share this
# machine's memory; a container with a mem_limit needs no --memory-limit.
# After you update the source, run `docker compose build`. docs/operations/compose.md has more.

# Runs its arguments. Docker Desktop on Windows shows every shared file with the mode 0777, and ferry
# refuses such keys. Only then it gets a private copy in memory, which follows /secure every 5 s.
x-start: &start |
  private=/dev/shm/secure
  copy() (
    umask 077
    mkdir -p $$private
    for file in /secure/*; do
      to=$$private/$${file##*/}
      [ ! -f "$$file" ] || cmp -s "$$file" "$$to" || { cat "$$file" >$$private/.new && mv $$private/.new "$$to"; }
    done
    for file in $$private/*; do
      [ -e "/secure/$${file##*/}" ] || rm -f "$$file"
    done
  )
  if [ "$$(find /secure -maxdepth 1 -type f -exec stat -c %a {} + | sort -u)" = 777 ]; then
    copy
    while sleep 5; do copy || true; done &
    [ "$$FERRY_CREDENTIALS" != /secure/admin.cred ] || FERRY_CREDENTIALS=$$private/admin.cred
    for word; do
      shift
      [ "$$word" != --secure=/secure ] || word=--secure=$$private
      set -- "$$@" "$$word"
    done
  fi
  exec "$$@"

x-node: &node
  image: &image ${FERRY_IMAGE:-ferrymq:local}
  pull_policy: never
  entrypoint: [sh, -ec, *start, sh, /ferry]
  depends_on:
    certificates: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 20s

services:
  # Makes the certificates and keys unless ./secure has files, and gives them to the owner of this
  # directory. They are made elsewhere first: Docker may have created the nodes' directories already.
  certificates:
    image: *image
    pull_policy: never
    build: # only here, so that the image is built once
      context: .
      args: [GO_IMAGE, BASE_IMAGE]
    entrypoint:
      - sh
      - -ec
      - |
        [ -z "$$(find /secure ! -type d)" ] || exit 0
        ferry secure init --dir /data/new >/dev/null \
          node1=127.0.0.1:${FERRY_PORT1:-7700} node2=127.0.0.1:${FERRY_PORT2:-7710} node3=127.0.0.1:${FERRY_PORT3:-7720}
        cp -a /data/new/. /secure
        chown -R "$$(stat -c %u:%g /project)" /secure
        echo "made the certificates, the keys and admin.cred"
    healthcheck: {disable: true}
    network_mode: none
    tmpfs: /data
    volumes:
      - ${FERRY_SECURE_DIR:-./secure}:/secure
      - .:/project:ro

  node1:
    <<: *node
    hostname: node1
    command:
      - server
      - --node=node1
      - --advertise=node1:7700
      - --advertise-gossip=node1:7701
      - --advertise-client=127.0.0.1:${FERRY_PORT1:-7700}
      - --join=node1:7701,node2:7701,node3:7701
      - --bootstrap-expect=3
      - --secure=/secure
      - --memory-limit=25%
      - --console=read
      - --api=0.0.0.0:7703
      - --amqp=0.0.0.0:7704
    ports:
      - "127.0.0.1:${FERRY_PORT1:-7700}:7700"
      - "127.0.0.1:${FERRY_HTTP_PORT1:-7702}:7702" # console and metrics
      - "127.0.0.1:${FERRY_API_PORT1:-7703}:7703" # HTTP API and SQS
      - "127.0.0.1:${FERRY_AMQP_PORT1:-7704}:7704" # AMQP
    volumes:
      - node1:/data
      - ${FERRY_SECURE_DIR:-./secure}/node1:/secure:ro

  node2:
    <<: *node
    hostname: node2
    command:
      - server
      - --node=node2
      - --advertise=node2:7700
      - --advertise-gossip=node2:7701
      - --advertise-client=127.0.0.1:${FERRY_PORT2:-7710}
      - --join=node1:7701,node2:7701,node3:7701
      - --bootstrap-expect=3
      - --secure=/secure
      - --memory-limit=25%
      - --console=read
      - --api=0.0.0.0:7703
      - --amqp=0.0.0.0:7704
    ports:
      - "127.0.0.1:${FERRY_PORT2:-7710}:7700"
      - "127.0.0.1:${FERRY_HTTP_PORT2:-7712}:7702" # console and metrics
      - "127.0.0.1:${FERRY_API_PORT2:-7713}:7703" # HTTP API and SQS
      - "127.0.0.1:${FERRY_AMQP_PORT2:-7714}:7704" # AMQP
    volumes:
      - node2:/data
      - ${FERRY_SECURE_DIR:-./secure}/node2:/secure:ro

  node3:
    <<: *node
    hostname: node3
    command:
      - server
      - --node=node3
      - --advertise=node3:7700
      - --advertise-gossip=node3:7701
      - --advertise-client=127.0.0.1:${FERRY_PORT3:-7720}
      - --join=node1:7701,node2:7701,node3:7701
      - --bootstrap-expect=3
      - --secure=/secure
      - --memory-limit=25%
      - --console=read
      - --api=0.0.0.0:7703
      - --amqp=0.0.0.0:7704
    ports:
      - "127.0.0.1:${FERRY_PORT3:-7720}:7700"
      - "127.0.0.1:${FERRY_HTTP_PORT3:-7722}:7702" # console and metrics
      - "127.0.0.1:${FERRY_API_PORT3:-7723}:7703" # HTTP API and SQS
      - "127.0.0.1:${FERRY_AMQP_PORT3:-7724}:7704" # AMQP
    volumes:
      - node3:/data
      - ${FERRY_SECURE_DIR:-./secure}/node3:/secure:ro

  # The command line, logged in as the administrator. Because of its profile, `up` does not start it.
  client:
    image: *image
    pull_policy: never
    profiles: [tools]
    entrypoint: [sh, -ec, *start, sh, env] # runs any command
    command: [sh]
    environment:
      FERRY_URL: ferrys://node1:7700,node2:7700,node3:7700
      FERRY_CREDENTIALS: /secure/admin.cred
      FERRY_TIMEOUT: 30s # the nodes may still be starting
    healthcheck: {disable: true}
    volumes:
      - ${FERRY_SECURE_DIR:-./secure}:/secure:ro

volumes:
  node1:
  node2:
  node3:
