#!/bin/sh
# Tests the files of a release: test.sh FOLDER. It needs root and Debian's package archive, from which
# it installs a fresh system; DEBIAN_MIRROR names another one.
set -u
FERRY_RELEASE=$(realpath "${1:?the folder of the release}") || exit 1
FERRY_PLATFORMS=linux/$(go env GOHOSTARCH)
export FERRY_RELEASE FERRY_PLATFORMS
cd "$(dirname "$0")/../.." || exit 1

target=test-release
. scripts/need.sh

if [ "$(id -u)" != 0 ]; then
	echo "$target: FAILED: it needs root"
	exit 1
fi
for program in curl debootstrap shellcheck; do
	need $program command -v $program
done
need python3-pika /usr/bin/python3 -c "import pika"
need systemd-container command -v systemd-nspawn

if shellcheck -x scripts/container/image.sh scripts/release/*.sh scripts/release/debian/p* && go test -C scripts/release -count=1 -vet=off -timeout 15m .; then
	echo "$target: ok"
else
	echo "$target: FAILED"
	exit 1
fi
