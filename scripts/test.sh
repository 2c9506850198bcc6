#!/bin/sh
# Runs one level of the tests: scripts/test.sh test|test-e2e|test-tools. Prints the time of each
# part, and the names of the failed ones.
#
# The package and the build tag of a test's file decide its level:
#
#   test        files without a tag, outside the packages of the harness
#   test-e2e    files with the tag e2e, in any package: real nodes, signals, small disks
#   test-tools  the packages of the harness; a file there has the tag tools if it needs root or
#               real nodes
#
# So a plain `go test ./...` needs no privilege.
set -u
cd "$(dirname "$0")/.." || exit 1

level=${1:-test}
harness="jepsen internal/testkit/nodes"
# Tags that only add test files, so that they need no further build of the product. Those that are
# no level belong to other targets of the Makefile.
tags=e2e,tools,access,gap,upgrade,record
# Tags that replace files or add large modules. test-tools and test-console check their files.
other_tags=long,invariants,slim,console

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

# need WHAT COMMAND...: end at once unless the command succeeds.
need() {
	what=$1
	shift
	"$@" >/dev/null 2>&1 && return
	echo "$level: FAILED: it needs $what"
	exit 1
}

# files PATTERN...: the files of the project. The folder may also contain caches.
files() {
	git ls-files -co --exclude-standard -- "$@" | while read -r f; do
		[ ! -f "$f" ] || echo "$f"
	done
}

# none PROBLEM LIST: fail if the list has anything.
none() {
	[ -z "$2" ] && return
	printf '%s:\n%s\n' "$1" "$2"
	return 1
}

either() { echo "$*" | tr ' ,' '||'; }

formatted() {
	list=$(files '*.go' | xargs gofmt -l) && none "not formatted by gofmt" "$list"
}

# Finds tests that no target would run.
placed() {
	none "build tags of tests that no target uses" "$(files '*_test.go' | xargs grep -h '^//go:build ' | cut -d ' ' -f 2- |
		tr -cs 'a-z0-9_' '\n' | sort -u | grep -vxE "|linux|unix|darwin|freebsd|windows|wasip1|race|$(either $tags $other_tags)")" &&
		none "the tag tools outside the packages of the harness" \
			"$(files '*_test.go' | xargs grep -l '^//go:build .*tools' | grep -vE "^($(either $harness))/")"
}

# vet TAGS PACKAGE... and staticcheck TAGS PACKAGE... With -race they use the packages that are
# compiled for the tests. staticcheck itself is built without it.
vet() { go vet -race -tags "$@"; }

staticcheck() {
	program=$(go tool -n staticcheck) && GOFLAGS="$(go env GOFLAGS) -race" "$program" -tags "$@"
}

lint() { vet "$@" && staticcheck "$@"; }

# packages [-v]: the packages of the harness; with -v all others.
packages() {
	go list -tags tools ./... | grep "$@" -E "^$(go list -m)/($(either $harness))(/|\$)"
}

tests() { go test -race -count=1 -vet=off -ldflags=-w -timeout 20m "$@"; }

# Runs the tests of the files with the tag e2e, and not the other tests of their packages.
e2e() {
	list=$(files '*_test.go' | grep -v '^jepsen/overload/' | xargs grep -l '^//go:build .*e2e')
	names=$(sed -nE 's/^func ((Test|Fuzz|Example)[A-Za-z0-9_]*)\(.*/\1/p' $list | sort -u)
	tests -tags e2e -p 1 -run "^($(either $names))\$" $(echo "$list" | sed -E 's|(.*)/.*|./\1|' | sort -u)
}

# The nodes under test are other processes. With -race the clients would be too slow to overload them, and
# would be closed as readers that stall.
overloads() { go test -count=1 -vet=off -tags e2e ./jepsen/overload; }

# Builds the program that the tests start.
build() {
	export FERRY_BINARY="$dir/ferry"
	go build -o "$FERRY_BINARY" ./cmd/ferry
}

# faults SET NEMESES: short runs of the fault suite.
faults() {
	"$FERRY_BINARY" jepsen run --seed 1 --time 4s --budget 3m --dir "build/test-e2e/$1" --set "$1" --nemesis "$2"
}

# The files that make test does not check: those of the harness, and those with other tags.
other_builds() {
	lint $tags,long ./... && lint invariants,long ./fsm ./fsm/modeltest && lint slim ./cmd/ferry/internal/cli &&
		(cd scripts/peers && go vet .)
}

# The packages that run in the simulation may not depend on a disk.
wasip1() {
	GOOS=wasip1 GOARCH=wasm go build ./fsm/... ./transport/... ./broker ./cluster ./cluster/store ./client ./jepsen/sim
}

need Go command -v go
need "git, and a clone that this user owns" git ls-files
[ "$(uname)" = Darwin ] || need "a C compiler for the race detector: $(go env CC)" command -v "$(go env CC)"
dir=$(mktemp -d) || exit 1
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM

case $level in
test)
	part gofmt formatted
	part levels placed
	part vet vet $tags $(packages -v)
	part staticcheck staticcheck $tags $(packages -v)
	part tests tests $(packages -v)
	;;
test-e2e)
	need Linux test "$(uname)" = Linux
	need "root, or sudo without a password" sh -c '[ "$(id -u)" = 0 ] || sudo -n true'
	need /dev/fuse test -c /dev/fuse
	part build build
	part tests e2e
	part overloads overloads
	rm -rf build/test-e2e
	part core faults core isolate-leader,power-loss-all
	part features faults features kill-one
	part shards faults shards everything
	;;
test-tools)
	need Linux test "$(uname)" = Linux
	need root test "$(id -u)" = 0
	need /dev/fuse test -c /dev/fuse
	part build build
	part other-builds other_builds
	part wasip1 wasip1
	part tests tests -tags tools -p 1 $(packages)
	;;
*)
	echo "usage: $0 test|test-e2e|test-tools" >&2
	exit 2
	;;
esac

echo
printf '%s' "$times"
if [ -n "$failed" ]; then
	echo "$level: FAILED:$failed"
	exit 1
fi
echo "$level: ok"
