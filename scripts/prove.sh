#!/bin/sh
# Runs the proof of a release, and ends with a table of counts. The output of each part is in build/prove.
#
#   scripts/prove.sh          all parts
#   scripts/prove.sh PART     one part
#   scripts/prove.sh --list   the names of the parts
set -u
cd "$(dirname "$0")/.." || exit 1

parts='faults features storage shards simulation upgrade programs frameworks mutants fuzz'
logs=build/prove

# Runs a part. It prints lines such as "jepsen: confirmed=7 lost=0 ok".
run() {
	case $1 in
	faults) make jepsen ;;
	features) make jepsen-features ;;
	storage) make jepsen-storage BUDGET=5m ;;
	shards) make build && bin/ferry jepsen run --set shards --nemesis everything,small-node,full-disks --seed "${SEED:-1}" --dir build/jepsen-shards ;;
	simulation) (unset SEED MAKEFLAGS && make sim SEEDS=40 SIMTIME=0) ;; # with a seed, it would only replay that
	upgrade) make test-upgrade ;;
	programs) make test-programs SEEDS=200 ;;
	frameworks) make test-frameworks CELLS= ;;
	mutants) make mutants-fsm && make mutants MUTANTS='90 91 92 93' ;; # those of AMQP and SQS
	fuzz) make fuzz FUZZTIME=3s ;;
	esac
}

# counts LOG: prints the counts of those lines, or else the number of Go tests that have passed.
counts() {
	awk '/^[a-z-]+: [a-z_]+=[0-9]/ { sub(/^[^ ]+ /, ""); sub(/ (ok$|FAILED.*)/, ""); all = all (all ? "; " : "") $0 }
		/^--- PASS/ { tests++ }
		END { print all ? all : tests ? "tests=" tests : "" }' "$1"
}

# Prints the table, and exits. A part passes only if it has ended with success, has counted something, and
# has skipped nothing.
report() {
	failed=""
	printf '\n| part | result | minutes | counts |\n| --- | --- | --- | --- |\n'
	for part in $parts; do
		result="NOT RUN" seconds=0 counted=""
		if [ -f "$logs/$part.end" ]; then
			read -r status seconds <"$logs/$part.end"
			counted=$(counts "$logs/$part.log") result=FAILED
			if [ "$status" = 0 ] && [ -n "$counted" ] && ! grep -E -- '--- SKIP|no tests to run|not_run=[1-9]' "$logs/$part.log" >&2; then
				result=ok
			fi
		elif [ -f "$logs/$part.log" ]; then
			result=INTERRUPTED
		fi
		[ "$result" = ok ] || failed="$failed $part"
		echo "| $part | $result | $(((seconds + 30) / 60)) | $counted |"
	done
	if [ -n "$failed" ]; then
		echo "prove: FAILED:$failed"
		exit 1
	fi
	echo "prove: ok after $((($(date +%s) - start + 30) / 60)) minutes"
	exit 0
}

if [ "$*" = --list ]; then
	echo "$parts" | tr ' ' '\n'
	exit
elif [ $# != 0 ]; then
	if ! scripts/prove.sh --list | grep -qxF -- "$*"; then
		echo "prove: there is no part $*: use one of $parts" >&2
		exit 2
	fi
	parts=$*
fi

mkdir -p $logs || exit 1
for part in $parts; do
	rm -f "$logs/$part.log" "$logs/$part.end"
done
start=$(date +%s)
trap report INT TERM
for part in $parts; do
	echo "== $part"
	begin=$(date +%s)
	{
		run "$part" 2>&1
		echo "$? $(($(date +%s) - begin))" >"$logs/$part.end"
	} | tee "$logs/$part.log"
done
report
