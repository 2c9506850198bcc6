#!/bin/sh
# Runs the proof of a release, and ends with a table of counts. The output of each part is in build/prove.
#
#   scripts/prove.sh          all parts
#   scripts/prove.sh PART     one part
#   scripts/prove.sh --list   the names of the parts
#
# Each run draws a seed, unless SEED is set.
set -u
cd "$(dirname "$0")/.." || exit 1

parts='faults features backlog storage shards simulation deploy deploy-sqs limit overloads upgrade compatibility programs'
parts="$parts frameworks mutants mutants-core mutants-features fuzz"
logs=build/prove

seeded() { make "$@" SEED="$seed"; }

# faults DIR FLAG...: runs the fault suite, with its report in build/DIR.
faults() {
	dir=build/$1
	shift
	make build && bin/ferry jepsen run "$@" --seed "$seed" --dir "$dir"
}

# cluster_mutants [-v]: prints the numbers of the mutants that need a cluster with the set core, or with another.
cluster_mutants() {
	(cd jepsen/mutants && grep '^Caught-by: ferry' -- *.patch) | grep "$@" -e '--set core' | cut -c 1-2 | xargs
}

# Runs a part. It prints lines such as "jepsen: confirmed=7 lost=0 ok".
run() {
	case $1 in
	faults) # A node gives up an SQS request after 10 s, so only a longer fault shows what it answers then.
		seeded jepsen-secure &&
			faults jepsen-sqs --set protocols --workload sqs --nemesis isolate-leader --time 15s --rate 300 &&
			{ grep -q 'answered as unknown' "$dir"/*/verdicts.json || ! echo "prove: no SQS client saw an unknown outcome"; }
		;;
	features) seeded jepsen-features ;;
	backlog) seeded test-power ROUNDS=10 ;;
	storage) seeded jepsen-storage BUDGET=5m ;;
	shards) faults jepsen-shards --set shards --nemesis everything,small-node,full-disks ;;
	simulation) seeded sim SEEDS=40 SIMTIME=0 ;;
	deploy) make test-overload CELLS='follower/deploy/(amqp|native)' ;;
	deploy-sqs) make test-overload CELLS=follower/deploy/sqs ;;
	limit) make test-overload CELLS=follower/limit ;;
	overloads) seeded test-overload-random SEEDS=10 ;;
	upgrade) seeded test-upgrade-clusters ;;
	compatibility) make test-upgrade-compatibility ;;
	programs) seeded test-programs SEEDS=200 ;;
	frameworks) make test-frameworks CELLS= ;;
	mutants) make mutants-fsm ;;
	mutants-core) seeded mutants MUTANTS="$(cluster_mutants)" ;;
	mutants-features) seeded mutants MUTANTS="$(cluster_mutants -v)" ;;
	fuzz) make fuzz FUZZTIME=3s ;; # Go's fuzzer takes no seed, and saves each input that fails
	esac
}

# counts LOG: prints the counts of those lines, or else the number of Go tests that have passed. Subtests
# count in place of their test.
counts() {
	awk '/^[a-z-]+: [a-z_]+=[0-9]/ { sub(/^[^ ]+ /, ""); sub(/ (ok$|FAILED.*)/, ""); all = all (all ? "; " : "") $0 }
		/^ *--- PASS/ { if (index($3, last "/") != 1) tests++; last = $3 }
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
		echo "prove: FAILED with SEED=$seed:$failed"
		exit 1
	fi
	echo "prove: ok with SEED=$seed after $((($(date +%s) - start + 30) / 60)) minutes"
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

seed=${SEED:-$(($(od -An -N3 -tu4 /dev/urandom) + 2))}
if ! echo "$seed" | grep -qxE '[1-9][0-9]{0,17}'; then # with 0, the fault suite would draw its own
	echo "prove: SEED must be a positive number of at most 18 digits, not $seed" >&2
	exit 2
fi

mkdir -p $logs || exit 1
for part in $parts; do
	rm -f "$logs/$part.log" "$logs/$part.end"
done
start=$(date +%s)
trap report INT TERM
for part in $parts; do
	begin=$(date +%s)
	{
		echo "== make prove-$part SEED=$seed"
		run "$part" 2>&1
		echo "$? $(($(date +%s) - begin))" >"$logs/$part.end"
	} | tee "$logs/$part.log"
done
report
