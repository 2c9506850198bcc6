#!/bin/sh
# Runs the Compose services of docs/guides/container.md with programs for RabbitMQ and ElasticMQ, and replaces
# the containers in between. definitions.json is from `rabbitmqctl export_definitions` of Debian's
# RabbitMQ 3.10.8. Needs the image, which make container-test builds.
set -eu
cd "$(dirname "$0")/../.."

target=container-test
. scripts/need.sh
for module in boto3 celery pika; do
	need "python3-$module" /usr/bin/python3 -c "import $module"
done
need rabbitmq-server test -x /usr/bin/rabbitmqadmin
need curl command -v curl
engine="docker compose"
$engine version >/dev/null 2>&1 || engine=docker-compose
need docker-compose sh -c "$engine version"

image=${FERRY_IMAGE:-ferrymq:local}
project=ferrymoving$$
work=$(mktemp -d)

compose() { $engine -p "$project" -f "$work/rabbitmq.yml" -f "$work/elasticmq.yml" "$@"; }

down() {
	status=$?
	trap - EXIT
	[ "$status" -eq 0 ] || { compose logs --tail 40; docker logs "$project"; } || true
	docker rm -fv "$project" >/dev/null 2>&1 || true
	compose down -v >/dev/null 2>&1 || echo "$target: could not take everything down"
	rm -rf "$work"
	if [ "$status" -eq 0 ]; then echo "$target: ok"; else echo "$target: FAILED"; fi
	exit "$status"
}
trap down EXIT
trap 'exit 130' INT TERM

# example N: the Nth block of YAML in the manual, with free ports on the host.
example() {
	awk -v n="$1" '/^```/ { code = /yaml/ && ++seen == n; next } code' docs/guides/container.md |
		sed "s|ferrymq:local|$image|; s|127.0.0.1:[0-9]*:|127.0.0.1::|g"
}

# app PROGRAM...: runs a program of this machine in the network of the services, so it needs no other image.
app() {
	set -- --entrypoint /usr/bin/timeout "$image" 60 "$@"
	for folder in /usr /lib /lib64; do
		[ ! -d $folder ] || set -- -v "$folder:$folder:ro" "$@"
	done
	docker run --rm --no-healthcheck --network "${project}_default" --tmpfs /tmp -v "$PWD/scripts/container:/app:ro" \
		-e AWS_EC2_METADATA_DISABLED=true -e C_FORCE_ROOT=true -e PYTHONWARNINGS=ignore "$@"
}

# prints PATTERN COMMAND...: the command must succeed, and print a line that matches.
prints() {
	pattern=$1
	shift
	"$@" >"$work/out" 2>&1 && grep -Eq "$pattern" "$work/out" && return
	cat "$work/out"
	echo "$target: expected \"$pattern\" from: $*"
	exit 1
}

healthy() {
	for _ in $(seq 300); do
		[ "$(docker inspect -f '{{.State.Health.Status}}' "$1")" = starting ] || break
		sleep 0.2
	done
	prints '^healthy' docker inspect -f '{{.State.Health.Status}}' "$1"
}

# run send|receive: starts new containers, and runs all programs.
run() {
	compose up -d
	rabbitmq=$(compose ps -q rabbitmq) elasticmq=$(compose ps -q elasticmq)
	healthy "$rabbitmq"
	healthy "$elasticmq"
	running="" failures=0
	for program in order_service invoices mails; do
		app python3 "/app/$program.py" "$1" &
		running="$running $!"
	done
	for pid in $running; do
		wait "$pid" || failures=$((failures + 1))
	done
	[ "$failures" -eq 0 ]
}

status_of() { curl -s --noproxy '*' -m 20 -o /dev/null -w '%{http_code}\n' "$@"; }

example 1 >"$work/rabbitmq.yml"
example 2 >"$work/elasticmq.yml"
sed -n '/^queues {/,/^}/p' docs/guides/container.md >"$work/elasticmq.conf"
cp scripts/container/definitions.json "$work"

run send
app rabbitmqadmin -H rabbitmq -u admin -p back-office -f tsv list queues vhost name messages >"$work/queues"
for queue in orders.100 orders.returns.0 failed.1 celery.10; do
	prints "^/shop.$queue\$" cat "$work/queues"
done
prints 'orders +.*100' docker exec "$rabbitmq" ferry queue list
prints mails docker exec "$elasticmq" ferry queue list
prints 'this container is open' docker logs "$elasticmq"
api=http://$(docker port "$elasticmq" 9324)/v1/queues
prints 200 status_of -H 'Host: elasticmq:9324' "$api"
prints 403 status_of -H 'Host: foreign.example' "$api"
echo "$target: the programs run with their old URLs, and rabbitmqadmin lists their queues"

prints 'ferry_build_info.*version="[0-9.]+[^"]*\+[0-9a-f]{12}' docker exec "$elasticmq" wget -Y off -qO- http://127.0.0.1:7702/metrics
prints open docker exec "$elasticmq" /bin/sh -c 'nc -w 2 localhost 9324 </dev/null && echo open'
prints GPL-2.0 docker exec "$elasticmq" cat /THIRD-PARTY.txt
prints CERTIFICATE docker exec "$elasticmq" grep -m1 BEGIN /etc/ssl/certs/ca-certificates.crt
echo "$target: the image has sh, wget and nc, and names their licence"

compose down
run receive
prints orders docker exec "$rabbitmq" ferry queue list
echo "$target: the messages have survived new containers"

docker run -d --name "$project" --read-only -p 127.0.0.1::15672 -p 127.0.0.1::7702 \
	-e RABBITMQ_DEFAULT_USER=guest -e RABBITMQ_DEFAULT_PASS=guest -e RABBITMQ_DEFAULT_VHOST=my.app "$image" dev >/dev/null
healthy "$project"
api=http://$(docker port "$project" 15672)
prints 200 status_of -u guest:guest "$api/api/vhosts/my.app"
prints 401 status_of -u guest:wrong "$api/api/vhosts/my.app"
prints 401 status_of "$api/v1/queues"
prints 'type="password"' curl -sL --noproxy '*' -m 20 "http://$(docker port "$project" 7702)/"
prints 'type="password"' curl -s --noproxy '*' -m 20 "$api/console/"
echo "$target: a user in the environment closes a container"

docker rm -fv "$project" >/dev/null
echo two-chairs >"$work/password"
docker run -d --name "$project" -p 127.0.0.1::7703 -v "$work/password:/run/secrets/password:ro" \
	-e FERRY_BOOTSTRAP_EXPECT=1 -e FERRY_LISTEN=127.0.0.1:7700 -e FERRY_GOSSIP=127.0.0.1:7701 -e FERRY_API=:7703 \
	-e RABBITMQ_USERNAME=shop -e RABBITMQ_PASSWORD_FILE=/run/secrets/password "$image" >/dev/null
healthy "$project"
api=http://$(docker port "$project" 7703)
prints 200 status_of -u shop:two-chairs "$api/api/whoami"
prints 401 status_of -u other:wrong "$api/api/whoami"
prints shop docker exec "$project" ferry user list
echo "$target: a password in a file closes a new cluster"

# start ARGUMENT...: replaces the single container.
start() {
	docker rm -fv "$project" >/dev/null
	docker run -d --name "$project" -e no_proxy='*' -e http_proxy= "$@" >/dev/null
}

# checks STATUS: the usual health checks must end with this status. They run at once, because some
# wait for a leader.
checks() {
	# shellcheck disable=SC2016 # for the shell of the container
	docker exec "$project" sh -fc '
		for check; do
			(out=$(eval "$check" 2>&1); [ $? = "$0" ] || echo "not $0: $check: $out") &
		done
		wait' "$1" \
		'rabbitmq-diagnostics -q ping' 'rabbitmqctl status' 'rabbitmq-diagnostics check_port_connectivity' \
		'rabbitmq-diagnostics -q check_local_alarms' 'rabbitmq-diagnostics check_port_listener 5672' 'nc -z localhost 5672' \
		'wget -q --spider http://localhost:15672' 'wget -qO- localhost:15672/health' 'wget -qO- localhost:15672/?Action=ListQueues' \
		'env nc -z localhost 5672' 'timeout 60 nc -z localhost 5672' \
		'curl -f http://localhost:15672/' 'curl -s -o /dev/null localhost:15672' 'curl -fsS -d Action=ListQueues localhost:15672' \
		'curl -so /dev/null -w %{http_code} localhost:15672 | grep -E "200|400"' \
		'curl -f -u guest:guest localhost:15672/api/health/checks/alarms' \
		'bash -c "echo > /dev/tcp/localhost/15672" || exit 1' 'timeout 60 bash -c "exec 3<>/dev/tcp/127.0.0.1/15672" || exit 1' \
		'wget -qO- http://guest:guest@localhost:15672/api/health/checks/alarms' \
		'wget -qO- http://guest:guest@localhost:15672/api/health/checks/port-listener/5672' >"$work/wrong"
	if grep . "$work/wrong"; then exit 1; fi
}

# logs PATTERN: waits for a line in the log of the single container.
logs() {
	for _ in $(seq 300); do
		if docker logs "$project" 2>&1 | grep -q "$1"; then break; fi
		sleep 0.2
	done
	prints "$1" docker logs "$project"
}

mkdir "$work/missing"
start --user rabbitmq -v "$work/missing:/etc/rabbitmq/rabbitmq.conf" "$image" rabbitmq-server
logs 'Server startup complete'
logs 'rabbitmq.conf is a directory'
checks 0
prints open docker exec "$project" nc -vz localhost 9324
prints console docker exec "$project" curl -f http://localhost:9325
prints open docker exec "$project" bash -c '</dev/tcp/localhost/9325 && echo open'
prints 'unknown flag: --http2' docker exec "$project" sh -c '! curl --http2 localhost:9324'
prints 'ferry queue list' docker exec "$project" sh -c '! rabbitmqctl list_queues'
start -e FERRY_BOOTSTRAP_EXPECT=3 -e FERRY_JOIN=127.0.0.1:7701 -e FERRY_LISTEN=127.0.0.1:7700 -e FERRY_GOSSIP=127.0.0.1:7701 \
	-e FERRY_API=:15672 -e FERRY_AMQP=:5672 "$image"
logs msg=started
checks 1
echo "$target: the usual health checks pass, and fail on a node that waits for its cluster"

# A setting may take port 9325.
start -e FERRY_HTTP=:9325 -e FERRY_DISK_LOW=900000GiB "$image" -Dconfig.file=/opt/elasticmq.conf
logs 'Server startup complete'
prints 'alarm disk' docker exec "$project" timeout 60 sh -c 'while rabbitmq-diagnostics check_local_alarms; do sleep 1; done'
prints 503 docker exec "$project" sh -c 'rabbitmqctl ping && ! wget -qO- localhost:15672/api/health/checks/local-alarms'
echo "$target: a full disk fails only the checks for alarms"

start "$image" '-Dnode-address.host=*'
logs 'Server startup complete'
docker cp "$work/elasticmq.conf" "$project:/opt/elasticmq.conf"
docker restart "$project" >/dev/null
prints ready docker exec "$project" rabbitmqctl await_startup
prints mails docker exec "$project" ferry queue list
echo "$target: a restart applies an elasticmq.conf that was copied into the container"

start -e RABBITMQ_DEFAULT_USER=guest "$image" bash -c 'rabbitmq-plugins enable --offline rabbitmq_management && docker-entrypoint.sh rabbitmq-server'
logs 'Server startup complete'
# Other warnings depend on the disk and the load of this machine.
if docker logs "$project" 2>&1 | grep -E '^Warning|WARN.*(TLS|guest|warning=open)'; then exit 1; fi
prints administrator docker exec "$project" wget -qO- http://guest:guest@localhost:15672/api/whoami

mkdir "$work/parts"
cp scripts/container/definitions.json "$work/parts/1.json"
echo '{"queues": [{"name": "second", "vhost": "/shop", "durable": true}]}' >"$work/parts/2.json"
echo 'load_definitions = /parts' >"$work/rabbitmq.conf"
start -v "$work/parts:/parts:ro" -v "$work/rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro" "$image"
prints ready docker exec "$project" rabbitmqctl await_startup
prints second docker exec "$project" wget -qO- http://admin:back-office@localhost:15672/api/queues
docker exec "$project" ferry apply /parts --dry-run >/dev/null
echo "$target: it starts with RabbitMQ's command, user and directories"
