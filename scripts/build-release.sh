#!/bin/sh
# Builds the program of an earlier commit from this repository's history:
# build-release.sh COMMIT PROGRAM
set -eu
cd "$(dirname "$0")/.."
commit=$1
program=$PWD/$2
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
scripts/export-release.sh "$commit" "$source"
mkdir -p "$(dirname "$program")"
cd "$source"
# Another make may look for the program at any time, so it must appear whole.
go build -o "$program.$$" ./cmd/ferry
mv "$program.$$" "$program"
