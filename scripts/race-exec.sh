#!/bin/bash
# Runs a test program that has the race detector: go test -race -exec scripts/race-exec.sh.
#
# The detector itself crashes if two threads run timers of one synctest bubble at the same moment
# (https://github.com/golang/go/issues/78156). One thread prevents that, but is slower. So a program
# gets it only after such a crash, and only if none of its tests has failed before.
set -u -o pipefail
export CGO_ENABLED=0 # programs that the tests build use the packages compiled without the detector

log=$(mktemp) || exit 1
trap 'rm -f "$log"' EXIT

"$@" 2>&1 | tee "$log"
status=$?
if [ $status = 0 ] || ! grep -qE '^(ThreadSanitizer: CHECK failed|SIGSEGV: )' "$log" || grep -qE -- '--- FAIL|WARNING: DATA RACE' "$log"; then
	exit $status
fi
echo "The race detector has crashed, so the tests run again on one thread."
"$@" -test.cpu=1
