#!/bin/sh
# Checks the Go code of all modules and build tags with gofmt, vet and staticcheck, and the workflows
# with actionlint.
set -u
cd "$(dirname "$0")/.." || exit 1

target=lint
. scripts/parts.sh

# Tags that only add test files, and tags that replace files.
tags=e2e,tools,access,gap,upgrade,record,console
other_tags=long,invariants,slim

# none PROBLEM LIST: fail if the list has anything.
none() {
	[ -z "$2" ] && return
	printf '%s:\n%s\n' "$1" "$2"
	return 1
}

formatted() {
	list=$(files '*.go' | xargs gofmt -l) && none "not formatted by gofmt" "$list"
}

# Finds tests that no target would run.
placed() {
	known=$(echo ",linux,unix,darwin,freebsd,windows,wasip1,race,$tags,$other_tags" | tr , '|')
	none "build tags of tests that no target uses" "$(files '*_test.go' | xargs grep -h '^//go:build ' | cut -d ' ' -f 2- |
		tr -cs 'a-z0-9_' '\n' | sort -u | grep -vxE "$known")" &&
		none "the tag tools outside the packages of the harness" \
			"$(files '*_test.go' | xargs grep -l '^//go:build .*tools' | grep -vE "^($harness)/")"
}

# go tool would ignore the Makefile's flags, and so compile the standard library again.
staticcheck=$PWD/build/staticcheck
install_staticcheck() { go build -ldflags=-w -o "$staticcheck" honnef.co/go/tools/cmd/staticcheck; }

# Without its helpers, which not every machine has.
workflows() { go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 -shellcheck= -pyflakes= .github/workflows/*.yml; }

lint() { go vet "$@" && GOGC=200 "$staticcheck" "$@"; }

module() (cd "$1" && go mod tidy -diff && lint -tags long ./...)

# The packages for users, with the adapters.
for_32_bits() (
	export GOARCH=386
	go build ./client/... ./design ./ferrytest ./transport/api ./transport/access || exit
	for adapter in adapters/*/; do go build -C "$adapter" ./... || exit; done
)

require "git, and a clone that this user owns" git ls-files
part gofmt formatted
part levels placed
part tidy go mod tidy -diff
part workflows workflows
part staticcheck install_staticcheck
part packages lint -tags $tags ./...
# shellcheck disable=SC2046 # one argument for each package
part long lint -tags $tags,long $(files '*.go' ':!scripts/doors' | xargs grep -l '^//go:build .*long' | sed -E 's|(.*)/.*|./\1|' | sort -u)
part invariants lint -tags invariants,long ./fsm ./fsm/modeltest
part slim lint -tags slim ./cmd/ferry/internal/cli
part 386 for_32_bits
for folder in adapters/*/ scripts/doors scripts/peers scripts/release; do
	part "${folder%/}" module "$folder"
done
finish
