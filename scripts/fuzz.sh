#!/bin/sh
# Fuzz every target of the module in turn: scripts/fuzz.sh [TIME EACH]
set -u
cd "$(dirname "$0")/.." || exit 1
time=${1:-1m}
trap 'exit 130' INT TERM

targets=0 failed=0
for found in $(git grep --untracked -oE '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go' | sed 's/func //'); do
	package=./${found%/*} target=${found#*:} targets=$((targets + 1))
	echo "== $package $target ($time)"
	# Minimizing new inputs may take a minute each by default, which would leave most
	# targets no time to find more.
	go test -vet=off -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 100x "$package" || failed=$((failed + 1))
done
if [ $targets = 0 ] || [ $failed != 0 ]; then
	echo "fuzz: targets=$targets failed=$failed FAILED"
	exit 1
fi
echo "fuzz: targets=$targets failed=0 ok"
