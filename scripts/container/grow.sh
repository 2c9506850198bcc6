#!/bin/sh
# Runs the commands of docs/operations/growing.md while a pika program works: grow.sh [WAY]
# Needs the image, which make container-test builds. Without an argument, all ways run at once.
#
#   passwords-first  the order of the guide
#   tls-first        the cluster has no users when it gets its certificates
#   closed           the container has a password from its first start, and all volumes are where RabbitMQ has them
set -eu
if [ $# = 0 ]; then
	printf '%s\n' passwords-first tls-first closed | xargs -n 1 -P 3 timeout --foreground 600 "$0"
	exit
fi
cd "$(dirname "$0")/../.."

target="container-test: growing, $1"
. scripts/need.sh
need python3-pika /usr/bin/python3 -c 'import pika'

image=${FERRY_IMAGE:-ferrymq:local} source=$PWD mq=ferrygrowing$$-mq work=$(mktemp -d)
cd "$work"
touch orders

down() {
	status=$?
	trap - EXIT
	set +e
	if [ "$status" != 0 ]; then
		grep -Ev '^(confirmed|received)' orders | uniq | tail
		for n in 1 2 3; do docker logs --tail 15 "$mq$n"; done
		cat log >&3
	fi
	docker rm -fv "$mq-app" "${mq}1" "${mq}2" "${mq}3"
	docker volume rm "${mq}1" "${mq}2" "${mq}3"
	docker network rm "$mq"
	rm -rf "$work"
	[ "$status" = 0 ] || echo "$target: FAILED" >&3
	exit "$status"
}
exec 3>&1 >log 2>&1
trap down EXIT
trap 'exit 130' INT TERM

fail() { echo "$target: $*" && exit 1; }

# section HEADING [OPTIONS]: runs the commands below a heading of the guide, with further options for docker run.
section() {
	echo "== $1"
	commands=$(awk -v heading="# $1" '/^#/ { here = index($0, heading) } /^```/ { code = /sh/; next } here && code' \
		"$source/docs/operations/growing.md" | sed "$paths s|\\bmq|$mq|g; s|ferrymq:local|${2:-} $image|")
	[ -n "$commands" ] || fail "the guide lacks this section"
	eval "$commands"
}

# python ARGUMENT...: runs the Python of this machine in the network of the nodes.
python() {
	set -- --entrypoint /usr/bin/timeout "$image" 600 python3 -u "$@"
	for folder in /usr /lib /lib64; do
		[ ! -d $folder ] || set -- -v "$folder:$folder:ro" "$@"
	done
	docker run --rm --name "$mq-app" --no-healthcheck --network "$mq" -v "$source/scripts/container:/app:ro" \
		-v "$work:/work:ro" -e SSL_CERT_FILE=/work/secure/ca.pem "$@"
}

# program run|drain SCHEME: replaces the running program.
program() {
	docker stop "$mq-app" || true
	wait
	python /app/steady_orders.py "$1" "$2://app:change-me@rabbitmq:5672" >>orders &
}

eventually() {
	for _ in $(seq 300); do
		if "$@"; then return; fi
		sleep 0.2
	done
	fail "still false: $*"
}

count() { grep -c "$1" orders || true; }
has_confirmed() { [ "$(count ^confirmed)" -ge "$1" ]; }
works() { eventually has_confirmed $(($(count ^confirmed) + 20)); }
has_received_all() { awk '/^confirmed/ { sent[$2] } /^received/ { got[$2] } END { for (o in sent) if (!(o in got)) exit 1 }' orders; }

# step HEADING: the program must work after a section, and none of its logins may be refused meanwhile.
step() {
	before=$(count ACCESS_REFUSED)
	section "$1"
	works
	[ "$1" = 'Require passwords' ] || [ "$(count ACCESS_REFUSED)" = "$before" ] || fail "a login was refused"
}

# refuses URL PATTERN: a login must fail with this error.
refuses() {
	docker exec "$mq-app" python3 -c "import pika; pika.BlockingConnection(pika.URLParameters('$1'))" 2>error && fail "$1 logs in"
	grep -E "$2" error || fail "$1: $(cat error)"
}

options='' paths=''
[ "$1" != closed ] || paths='s|:/data |:/var/lib/rabbitmq |; s|/data/|/var/lib/rabbitmq/ferrymq/|;'
[ "$1" != closed ] || options='-e FERRY_USER=app -e FERRY_PASSWORD=change-me'
section 'From one container' "$options"
program run amqp
works
step 'Grow to three nodes'
[ "$1" != passwords-first ] || step 'Require passwords'
step 'Accept TLS'
[ "$1" != tls-first ] || step 'Require passwords'
program run amqps
works
step 'Require TLS'
refuses amqps://guest:guest@rabbitmq:5672 ACCESS_REFUSED
refuses amqp://app:change-me@rabbitmq:5672 'TLS|IncompatibleProtocol'

# The new nodes alone must have every message.
docker kill "${mq}1"
works
program drain amqps
eventually has_received_all
echo "$target: all $(count ^confirmed) confirmed messages have arrived" >&3
