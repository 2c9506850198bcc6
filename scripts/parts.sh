# shellcheck shell=sh
# For the scripts of targets that have several parts. They set $target to their name, and get $dir for
# temporary files.

dir=$(mktemp -d) || exit 1
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
failed=""

# part NAME COMMAND...: run it, note its time, go on if it fails.
part() {
	name=$1 verdict=ok begin=$(date +%s)
	shift
	echo "== $name"
	"$@" || verdict=FAILED failed="$failed $name"
	[ $verdict = ok ] || echo "== $name FAILED"
	printf '%6ds  %-20s %s\n' $(($(date +%s) - begin)) "$name" $verdict >>"$dir/times"
}

# Prints the time of each part, and fails with the names of the failed ones.
finish() {
	echo
	cat "$dir/times"
	if [ -n "$failed" ]; then
		echo "${target:?}: FAILED:$failed"
		exit 1
	fi
	echo "$target: ok"
}

# require WHAT COMMAND...: end at once unless the command succeeds.
require() {
	what=$1
	shift
	"$@" >/dev/null 2>&1 && return
	echo "$target: FAILED: it needs $what"
	exit 1
}

require_c() { require "a C compiler for the race detector: $(go env CC)" command -v "$(go env CC)"; }

# files PATTERN...: the files of the project. The folder may also contain caches.
files() {
	git ls-files -co --exclude-standard -- "$@" | while read -r f; do
		[ ! -f "$f" ] || echo "$f"
	done
}

# The folders whose tests belong to make test-tools, as a regular expression.
export harness='jepsen|internal/testkit/nodes'

# Many tests wait for disks and timers, so more of them run at once than there are cores.
export at_once=$(($(getconf _NPROCESSORS_ONLN) + 2))

# Builds the program that the tests start.
build() {
	export FERRY_BINARY="$dir/ferry"
	go build -ldflags=-w -o "$FERRY_BINARY" ./cmd/ferry
}

tests() { go test -count=1 -vet=off -ldflags=-w -timeout 20m "$@"; }

race_exec=$PWD/scripts/race-exec.sh

# Only the race detector needs C.
race_tests() (
	# By default each program sleeps for a second at its end, and the detector maps new shadow memory for each
	# allocation above 64 KiB. The page faults of that can double the time of a test.
	export CGO_ENABLED=1 GORACE="atexit_sleep_ms=0 clear_shadow_mmap_threshold=$((64 << 20)) ${GORACE:-}"
	tests -race -exec "'$race_exec'" "$@"
)
