#!/bin/sh
# Checks that another module can go get the client, ferrytest and each adapter of the last commit,
# without replace. Go reads them from a local clone without tags, into a module cache of its own.
# test-get.sh [PACKAGE...] checks only those. It also checks the size of the download.
set -eu
cd "$(dirname "$0")/.."
root=$PWD
module=github.com/ferrymq/ferrymq
max_zip_bytes=8000000
cache=$(go env GOMODCACHE)

dir=$(mktemp -d)
trap 'chmod -R u+w "$dir" && rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
git init -q --bare -b main "$dir/clone"
git -C "$dir/clone" fetch -q --no-tags "$root" HEAD:main

export GIT_ALLOW_PROTOCOL=file GIT_CONFIG_COUNT=1
export GIT_CONFIG_KEY_0="url.file://$dir/clone.insteadOf" GIT_CONFIG_VALUE_0="https://$module"
GOPROXY="file://$cache/cache/download,$(go env GOPROXY)" # other modules are not downloaded again
export GOPROXY GONOPROXY=$module GONOSUMDB=$module GOMODCACHE="$dir/modules" GOWORK=off

# get PACKAGE: use it in a new module.
get() {
	cd "$(mktemp -d "$dir/user.XXXXXX")" &&
		go mod init example.com/user &&
		cat "$root/go.sum" "$root"/adapters/*/go.sum >go.sum &&
		printf 'package user\n\nimport _ "%s"\n' "$module/$1" >user.go &&
		go get "$module/$1" &&
		go list -deps . >/dev/null &&
		case $1 in adapters/*) compile "$1" ;; esac &&
		go mod tidy
}

# compile ADAPTER: build it with the client that go get has chosen, which its own tests never use.
# The other modules come from the usual cache, so that they need not be compiled again.
compile() {
	cp go.mod build.mod && cp go.sum build.sum &&
		go list -m -f 'replace {{.Path}} => "{{.Dir}}"' "$module" "$module/$1" >>build.mod &&
		GOMODCACHE=$cache go build -modfile build.mod .
}

go -C "$dir" mod download "$module@main"
bytes=$(wc -c "$GOMODCACHE/cache/download/$module/@v/"*.zip | awk '{ print $1 }')
echo "test-get: the module's zip has $bytes bytes"
if ! [ "$bytes" -lt $max_zip_bytes ]; then
	echo "test-get: FAILED: the limit is $max_zip_bytes bytes. A go.mod in a folder of test data leaves it out."
	exit 1
fi

[ $# -gt 0 ] || set -- client ferrytest adapters/*/
for package; do
	if ! (get "${package%/}") >"$dir/log" 2>&1; then
		cat "$dir/log"
		echo "test-get: FAILED: $package (see docs/internals/releasing.md)"
		exit 1
	fi
done
echo "test-get: ok"
