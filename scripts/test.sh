#!/bin/sh
# All checks before a change is merged. Prints the time of each part, and the names of the
# failed ones.
set -u
cd "$(dirname "$0")/.." || exit 1

failed=""
times=""

# part NAME COMMAND...: run it, note its time, go on if it fails.
part() {
	name=$1
	shift
	echo "== $name"
	begin=$(date +%s)
	if "$@"; then verdict=ok; else
		verdict=FAILED
		failed="$failed $name"
	fi
	end=$(date +%s)
	times="$times$(printf '%6ds  %-12s %s' $((end - begin)) "$name" "$verdict")
"
}

formatted() {
	# Only files of the project: the folder may also contain caches.
	out=$(git ls-files -co --exclude-standard -- '*.go' | while read -r f; do
		[ -f "$f" ] && echo "$f"
	done | xargs gofmt -l)
	[ -z "$out" ] && return 0
	echo "not formatted by gofmt:"
	echo "$out"
	return 1
}

# Tests with build tags must compile, too.
long="./fsm ./fsm/modeltest ./cluster/store ./jepsen ./jepsen/logcheck ./jepsen/report ./jepsen/sim/replay"
vet() {
	go vet ./... && go vet -tags invariants,long $long && go vet -tags console ./docs/monitoring ./console && go vet -tags record ./fsm ./fsm/modeltest &&
		go vet -tags access,gap ./jepsen/access && (cd scripts/peers && go vet .)
}

# The packages that will run in a simulation may not depend on a disk.
wasip1() {
	GOOS=wasip1 GOARCH=wasm go build ./fsm/... ./transport/... ./broker ./cluster ./cluster/store ./client ./jepsen/sim
}

# runs SET NEMESES: short runs of the fault suite.
runs() {
	"$dir/ferry" jepsen run --seed 1 --time 4s --budget 3m --dir "$dir/report-$1" --set "$1" --nemesis "$2"
}

# A slice of the fault suite: real processes in namespaces, which needs root.
slice() {
	runs core isolate-leader,power-loss-all && runs features kill-one
}

# sliced waits for the slice, and prints its output.
sliced() {
	wait "$slice"
	code=$?
	cat "$dir/slice.log"
	return $code
}

build() { go build ./... && go build -o "$dir/ferry" ./cmd/ferry; }

dir=$(mktemp -d) || exit 1
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM

part gofmt formatted
part build build
# The slice waits most of the time, so the other parts run beside it.
slice >"$dir/slice.log" 2>&1 &
slice=$!
part vet vet
part staticcheck go tool staticcheck ./...
part wasip1 wasip1
# Many tests wait most of the time: run twice as many packages as there are cores. With -race,
# garbage collection takes a quarter of the processor time, unless it is less frequent. Freed memory
# stays with its process until the system needs it, which saves page faults. So do the settings of
# the race detector: it reuses its own memory instead of mapping it again, and uses huge pages.
# On two cores the tests then need up to 9 GB; with GORACE=no_huge_pages_for_shadow=1 they need
# 6 GB and take a tenth longer.
race="clear_shadow_mmap_threshold=1073741824 no_huge_pages_for_shadow=0 ${GORACE:-}"
part tests env GOGC=400 GODEBUG=madvdontneed=0 GORACE="$race" FERRY_BINARY="$dir/ferry" \
	go test -race -vet=off -ldflags=-w -timeout 20m -p $((2 * $(nproc))) ./...
part jepsen sliced

echo
printf '%s' "$times"
if [ -n "$failed" ]; then
	echo "test: FAILED:$failed"
	exit 1
fi
echo "test: ok"
