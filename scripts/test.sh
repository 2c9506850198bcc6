#!/bin/sh
# Runs one level of the tests: scripts/test.sh test|test-race|test-race-long|test-e2e|test-tools.
#
# The package and the build tag of a test's file decide its level:
#
#   test            files without a tag, outside the packages of the harness and the aids, with -short
#   test-race       the same and the aids with the race detector, except cluster, fsm and design; then
#                   the long tests without it
#   test-race-long  all of those with the race detector, like the next two, and the data of releases; nightly
#   test-e2e        files with the tag e2e, in any package: real nodes, signals, small disks
#   test-tools      the packages of the harness; nightly. A file there has the tag tools if it needs root
#                   or real nodes
#
# So a plain `go test ./...` needs no privilege.
set -u
cd "$(dirname "$0")/.." || exit 1

target=${1:-test}
. scripts/parts.sh

# The packages below these folders only measure, show or test the broker. Each is one more program to link.
aids='cmd/ferry/internal/bench|examples|internal/testkit'

# packages [-v]: the packages of the harness; with -v all others.
packages() {
	go list -tags tools ./... | grep "$@" -E "^$(go list -m)/($harness)(/|\$)"
}

# packages_of FILE...
packages_of() { printf './%s\n' "$@" | sed 's|/[^/]*$||' | sort -u; }

# tests_of FILE...: the pattern for their tests.
tests_of() { echo "^($(sed -nE 's/^func ((Test|Fuzz|Example)[A-Za-z0-9_]*)\(.*/\1/p' "$@" | sort -u | paste -sd '|' -))\$"; }

# long_tests_of FILE...: the pattern for their tests that -short changes. If a helper asks for that flag, all
# tests of its file count.
long_tests_of() {
	echo "^($(awk -F '[ (]' '/^(func|var) / { name = $2 }
		/^func Test/ { all[FILENAME] = all[FILENAME] name "\n" }
		/testing.Short\(\)/ { if (name ~ /^(Test|Fuzz)/) print name; else whole[FILENAME] }
		END { for (file in whole) printf "%s", all[file] }' "$@" | sort -u | paste -sd '|' -))\$"
}

# The tests that open the folders and backups of all releases.
old_data='^Test(TwoOfThree)?Released(DataFolders|Backup)'

# Runs the tests of the files with the tag e2e, and not the other tests of their packages.
e2e() {
	list=$(files '*_test.go' | grep -v '^jepsen/overload/' | xargs grep -l '^//go:build .*e2e')
	race_tests -tags e2e -p 1 -parallel $at_once -run "$(tests_of $list)" -skip "$old_data" $(packages_of $list)
}

# faults SET NEMESES: short runs of the fault suite.
faults() {
	"$FERRY_BINARY" jepsen run --seed 1 --time 4s --budget 3m --dir "build/test-e2e/$1" --set "$1" --nemesis "$2"
}

# The packages that run in the simulation may not depend on a disk.
wasip1() {
	GOOS=wasip1 GOARCH=wasm go build ./fsm/... ./transport/... ./broker ./cluster ./cluster/store ./client ./jepsen/sim
}

require_lab() {
	require_c
	require "git, and a clone that this user owns" git ls-files
	require Linux test "$(uname)" = Linux
	require /dev/fuse test -c /dev/fuse
}

require Go command -v go
case $target in
test)
	echo "The first run compiles for some minutes."
	export GOGC=400 # saves a sixth of the CPU time
	# The tests of server mostly wait, so they start first, while there is other work for the cores.
	part tests tests -short -p $at_once -parallel $at_once ./server $(packages -v | grep -vE "/($aids)/")
	;;
test-race)
	require_c
	require "git, and a clone that this user owns" git ls-files
	# The state machine and the designer do one step at a time. The tests of cluster would take ten minutes,
	# because the detector puts them on one thread. Those of server run its code.
	part race race_tests -short -p $at_once -parallel $at_once $(packages -v | grep -vE '/(cluster|fsm|fsm/modeltest|design)$')
	list=$(files '*_test.go' | grep -vE "^($harness)/" | xargs grep -lF 'testing.Short()')
	part long tests -p $((at_once - 1)) -run "$(long_tests_of $list)" $(packages_of $list)
	;;
test-race-long)
	require_c
	# The long tests in these directories do one step at a time. The race detector would only slow them down.
	list=$(grep -rlF --include='*_test.go' 't.Skip("long")' fsm design client/definitions cmd)
	names=$(awk -F '[ (]' '/^func / { name = $2 } /t.Skip\("long"\)/ { print name }' $list | paste -sd '|' -)
	part sequential tests -p $at_once -run "^($names)\$" $(packages_of $list)
	part tests race_tests -p $((at_once - 1)) -skip "^($names)\$" $(packages -v)
	part old-data race_tests -tags e2e -parallel $at_once -run "$old_data" ./cmd/ferry/internal/cli
	;;
test-e2e)
	require_lab
	require "root, or sudo without a password" sh -c '[ "$(id -u)" = 0 ] || sudo -n true'
	part build build
	part tests e2e
	# The race detector would make these take most of the time, so test-race-long has them with it.
	part old-data tests -tags e2e -parallel $at_once -run "$old_data" ./cmd/ferry/internal/cli
	# The nodes under test are other processes. With -race the clients would be too slow to overload
	# them, and would be closed as readers that stall.
	part overloads tests -tags e2e ./jepsen/overload
	rm -rf build/test-e2e
	part core faults core isolate-leader,power-loss-all
	part features faults features kill-one
	part shards faults shards everything
	;;
test-tools)
	require_lab
	require root test "$(id -u)" = 0
	part build build
	part wasip1 wasip1
	part tests race_tests -tags tools -p 2 $(packages)
	;;
*)
	echo "usage: $0 test|test-race|test-race-long|test-e2e|test-tools" >&2
	exit 2
	;;
esac
finish
