#!/bin/sh
# Runs the first commands of docs/operations/compose.md in a fresh clone, with stand-ins for the base
# images. Then publishes and consumes from this host as a user, kills the leader's container in between,
# and accounts for every confirmed message. Takes everything down again. Needs bin/ferry (make builds it).
set -eu
cd "$(dirname "$0")/.."

ferry=$(realpath "${FERRY:-bin/ferry}")
messages=${MESSAGES:-2000}
project=ferrycheck$$
export FERRY_PORT1="${FERRY_PORT1:-17700}" FERRY_PORT2="${FERRY_PORT2:-17710}" FERRY_PORT3="${FERRY_PORT3:-17720}"
export FERRY_HTTP_PORT1="${FERRY_HTTP_PORT1:-17702}" FERRY_HTTP_PORT2="${FERRY_HTTP_PORT2:-17712}" FERRY_HTTP_PORT3="${FERRY_HTTP_PORT3:-17722}"
export FERRY_API_PORT1="${FERRY_API_PORT1:-17703}" FERRY_API_PORT2="${FERRY_API_PORT2:-17713}" FERRY_API_PORT3="${FERRY_API_PORT3:-17723}"
export FERRY_AMQP_PORT1="${FERRY_AMQP_PORT1:-17704}" FERRY_AMQP_PORT2="${FERRY_AMQP_PORT2:-17714}" FERRY_AMQP_PORT3="${FERRY_AMQP_PORT3:-17724}"
export FERRY_IMAGE="$project:ferry" GO_IMAGE="$project:go" BASE_IMAGE="$project:base"
unset FERRY_URL FERRY_SECURE_DIR
work=""

fail() {
	echo "compose-test: FAILED: $*" >&2
	exit 1
}

if docker compose version >/dev/null 2>&1; then
	engine="docker compose"
elif command -v docker-compose >/dev/null 2>&1; then
	engine="docker-compose"
else
	fail "neither 'docker compose' nor 'docker-compose' is installed"
fi
command -v curl >/dev/null || fail "curl is not installed"
docker info >/dev/null 2>&1 || fail "no Docker engine answers"

compose() { $engine -p "$project" "$@"; }

down() {
	status=$?
	trap - EXIT INT TERM
	if [ "$status" -ne 0 ]; then
		compose logs --tail 40 >&2 || true
	fi
	compose down -v --remove-orphans -t 5 >/dev/null 2>&1 || echo "compose-test: could not take everything down" >&2
	# The build stage leaves an image without a name, which has the label of its stand-in.
	docker image prune -f --filter "label=stand-in=$GO_IMAGE" >/dev/null 2>&1 || true
	docker rmi "$FERRY_IMAGE" "$GO_IMAGE" "$BASE_IMAGE" >/dev/null 2>&1 || true
	[ -z "$work" ] || rm -rf "$work"
	exit "$status"
}
trap down EXIT
trap 'exit 130' INT TERM

# container NODE: its id.
container() { compose ps -q "$1"; }

# healthy NODE...: wait until the engine reports each node as healthy.
healthy() {
	for node in "$@"; do
		tries=0
		until [ "$(docker inspect -f '{{.State.Health.Status}}' "$(container "$node")" 2>/dev/null)" = healthy ]; do
			tries=$((tries + 1))
			[ "$tries" -lt 90 ] || fail "$node is not healthy after 90 s"
			sleep 1
		done
	done
}

# logged TEXT: wait until node1 has logged the text.
logged() {
	tries=0
	until docker logs "$(container node1)" 2>&1 | grep -q "$1"; do
		tries=$((tries + 1))
		[ "$tries" -lt 60 ] || fail "node1 has not logged '$1' after 60 s"
		sleep 1
	done
}

# refused ARGUMENT...: the command must end with the exit code of a refusal.
refused() {
	code=0
	"$ferry" "$@" --timeout 15s 2>/dev/null || code=$?
	[ "$code" -eq 6 ] || fail "ferry $* was not refused: exit code $code"
}

# leader: the name of the node that leads.
leader() {
	"$ferry" cluster status -o json --timeout 15s |
		sed -n 's/.*"groups":\[{"group":[0-9]*,"leader":"\([^"]*\)".*/\1/p'
}

work=$(mktemp -d)
echo "compose-test: $engine, project $project"
scripts/container/image.sh base "$BASE_IMAGE"
scripts/container/image.sh go "$GO_IMAGE"
scripts/clone.sh "$work/clone"
commit=$(git rev-parse HEAD | cut -c 1-12)
cd "$work/clone"
[ "$(id -u)" != 0 ] || chown 1234:1234 . # most clones do not belong to root

# example HEADING: runs the first example under a heading of the manual.
example() {
	eval "$(awk -v heading="$1" '$0 == heading { found = 1 } found && /^```/ { if (code) exit; code = 1; next } code' docs/operations/compose.md |
		sed 's/^docker compose /compose /')" </dev/null
}

example '# Docker Compose'
[ "$(compose run --rm -T client ferry consume orders </dev/null)" = "two chairs" ] || fail "the message of the manual did not arrive"
healthy node1 node2 node3
echo "compose-test: three nodes are healthy"

example '## Renew certificates'
logged 'certificates reloaded'
[ "$(find secure -exec stat -c %u:%g {} + | sort -u)" = "$(stat -c %u:%g .)" ] || fail "the owner of the clone does not own ./secure"
[ -z "$(find secure -type f ! -name '*.pem' -perm /077)" ] || fail "other users can read keys in ./secure"
export FERRY_CREDENTIALS=secure/admin.cred
build=$("$ferry" version | cut -d ' ' -f 2)+$commit
"$ferry" cluster status --timeout 15s | grep -qF "$build" || fail "the status does not show the build $build"

"$ferry" user add shop --publish orders --consume orders --out "$work/shop.cred" --timeout 15s
unset FERRY_CREDENTIALS
refused publish orders plain --url "ferry://127.0.0.1:$FERRY_PORT1"
refused publish orders anonymous --url "ferrys://127.0.0.1:$FERRY_PORT1" --credentials secure/ca.pem
export FERRY_CREDENTIALS="$work/shop.cred"
refused queue pause orders
echo "compose-test: refused without TLS, without credentials and without the right"

seq 1 "$messages" | sed 's/^/before-/' >"$work/before"
seq 1 "$messages" | sed 's/^/during-/' >"$work/during"
"$ferry" publish orders --lines --file "$work/before" --timeout 60s

victim=$(leader)
[ -n "$victim" ] || fail "no node leads"
# The leader is killed after the first half of the second publish. The rest is sent on the
# same connection.
half=$((messages / 2))
killed=$(container "$victim")
{
	head -n "$half" "$work/during"
	docker kill "$killed" >/dev/null
	tail -n +"$((half + 1))" "$work/during"
} | "$ferry" publish orders --lines --timeout 60s || fail "publishing through the loss of $victim"
echo "compose-test: killed the leader's container, $victim, in the middle of publishing"

# The HTTP API of a node that is left takes one more message.
api=$FERRY_API_PORT1
[ "$victim" != node1 ] || api=$FERRY_API_PORT2
echo by-http >>"$work/during"
sed -n 's/^token:/Authorization: Bearer/p' "$work/shop.cred" |
	curl -sSf --noproxy '*' --cacert secure/ca.pem -H @- -o /dev/null --data-binary by-http \
		"https://127.0.0.1:$api/v1/queues/orders/messages" || fail "publishing through the HTTP API"

heir=$(leader)
[ -n "$heir" ] && [ "$heir" != "$victim" ] || fail "no other node leads: '$heir'"
echo "compose-test: $heir leads now"

timeout 120 "$ferry" consume orders --idle 3s --timeout 30s >"$work/consumed" || fail "consuming"
sort -u "$work/consumed" >"$work/got"
sort "$work/before" "$work/during" >"$work/want"
lost=$(comm -13 "$work/got" "$work/want" | wc -l)
foreign=$(comm -23 "$work/got" "$work/want" | wc -l)
[ "$lost" -eq 0 ] || fail "$lost confirmed messages are lost, for example: $(comm -13 "$work/got" "$work/want" | head -n 3 | tr '\n' ' ')"
[ "$foreign" -eq 0 ] || fail "$foreign messages that were not published"
total=$(wc -l <"$work/want")
repeated=$(($(wc -l <"$work/consumed") - total))
echo "compose-test: $total confirmed, $total consumed, $repeated redelivered, 0 lost"

docker start "$killed" >/dev/null
healthy "$victim"
echo "compose-test: $victim is back and healthy"

# up_again DIRECTORY: another start must keep the certificates in it.
up_again() {
	before=$(find "$1" -type f -exec cksum {} + | sort)
	compose up -d
	[ "$(find "$1" -type f -exec cksum {} + | sort)" = "$before" ] || fail "the certificates in $1 were changed"
}
up_again secure
"$ferry" publish orders kept --timeout 15s
compose down
export FERRY_SECURE_DIR="$work/own"
"$ferry" secure init "node1=127.0.0.1:$FERRY_PORT1" "node2=127.0.0.1:$FERRY_PORT2" "node3=127.0.0.1:$FERRY_PORT3" \
	--dir "$FERRY_SECURE_DIR" >/dev/null
mv "$FERRY_SECURE_DIR/ca.key" "$work" # its owner may keep it elsewhere
up_again "$FERRY_SECURE_DIR"
[ "$(compose run --rm -T client ferry consume orders </dev/null)" = kept ] || fail "new containers have lost a message"
echo "compose-test: new containers use the existing volumes and certificates"

# Docker Desktop on Windows shows every shared file with the mode 0777. Other modes are the owner's mistake.
chmod 644 "$FERRY_SECURE_DIR/node1/node.key"
compose restart node1
logged 'node.key has mode 0644'
compose down
chmod -R 777 "$FERRY_SECURE_DIR"
up_again "$FERRY_SECURE_DIR"
healthy node1 node2 node3
compose run --rm -T client ferry publish orders shared </dev/null || fail "the client cannot log in with the mode 0777"

cp "$work/ca.key" "$FERRY_SECURE_DIR"
"$ferry" secure cert "node1=127.0.0.1:$FERRY_PORT1" --dir "$FERRY_SECURE_DIR" >/dev/null
chmod -R 777 "$FERRY_SECURE_DIR"
logged 'certificates reloaded'
echo "compose-test: with the mode 0777 of Windows the nodes start, and get a renewed certificate"
echo "compose-test: ok"
