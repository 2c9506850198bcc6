# Three secured nodes on this machine:
#
#   make build image
#   bin/ferry secure init node1=127.0.0.1:7700 node2=127.0.0.1:7710 node3=127.0.0.1:7720
#   docker compose up -d          (or docker-compose up -d)
#   FERRY_CREDENTIALS=secure/admin.cred bin/ferry cluster status
#
# Each node gets only its own directory of ./secure. Clients on this machine connect to
# 127.0.0.1; the nodes connect to each other by the names below. The nodes share this
# machine's memory; a container with a mem_limit needs no --memory-limit.
# docs/operations/clustering.md has more, and the form without TLS and users.
version: "3.7"

x-node: &node
  image: ${FERRY_IMAGE:-ferrymq:local}
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: ["CMD", "/ferry", "health"]
    interval: 2s
    timeout: 3s
    retries: 5
    start_period: 20s

services:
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
      - {type: bind, source: "${FERRY_SECURE_DIR:-./secure}/node1", target: /secure, read_only: true}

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
      - {type: bind, source: "${FERRY_SECURE_DIR:-./secure}/node2", target: /secure, read_only: true}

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
      - {type: bind, source: "${FERRY_SECURE_DIR:-./secure}/node3", target: /secure, read_only: true}

volumes:
  node1:
  node2:
  node3:
