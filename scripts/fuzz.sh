#!/bin/sh
# Fuzz every target of the module in turn: scripts/fuzz.sh [TIME EACH]
set -u
cd "$(dirname "$0")/.." || exit 1
time=${1:-1m}
dir=$(mktemp -d) || exit 1
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM

saved_inputs() { ls "$package/testdata/fuzz/$target" 2>/dev/null; }

fuzz() {
	before=$(saved_inputs)
	# Minimizing new inputs may take a minute each by default, which would leave most
	# targets no time to find more.
	{
		go test -vet=off -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 100x "$package"
		echo $? >"$dir/status"
	} | tee "$dir/output"
	[ "$(cat "$dir/status")" != 0 ] || return 0
	# Before Go 1.27, the end of the time can be reported as a failure (https://go.dev/issue/75804).
	# That report can hide a finding, but its input is still saved.
	[ "$(sed -n '/^--- FAIL/,/^FAIL$/p' "$dir/output" | sed '1d;$d')" = '    context deadline exceeded' ] &&
		[ "$(saved_inputs)" = "$before" ] &&
		echo "$target has passed: its time is over, and no input has failed"
}

targets=0 failed=0
for found in $(git grep --untracked -oE '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go' | sed 's/func //'); do
	package=./${found%/*} target=${found#*:} targets=$((targets + 1))
	echo "== $package $target ($time)"
	fuzz || failed=$((failed + 1))
done
if [ $targets = 0 ] || [ $failed != 0 ]; then
	echo "fuzz: targets=$targets failed=$failed FAILED"
	exit 1
fi
echo "fuzz: targets=$targets failed=0 ok"
