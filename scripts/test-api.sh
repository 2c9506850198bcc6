#!/bin/sh
# Compares the Go packages for users with those of a release: test-api.sh COMMIT
# Fails if they differ by anything that could break a program, except for the lines of api-breaks.txt,
# or if a program of that release's manual does not compile. The tests of the command line compare commands
# and flags. Then test-get.sh checks that other modules can get the packages.
set -eu
cd "$(dirname "$0")/.."
commit=$1
packages="client client/definitions design ferrytest transport/api transport/access transport/table"
apidiff=golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
scripts/export-release.sh "$commit" "$dir/release"
if ! GOBIN="$dir" go install "$apidiff"; then
	echo "test-api: FAILED: cannot install $apidiff"
	exit 1
fi

failed=""
for package in $packages; do
	(cd "$dir/release" && "$dir/apidiff" -w "$dir/released" "./$package")
	# apidiff exits with 0 whatever it finds. client.Internal is no promise.
	"$dir/apidiff" -incompatible "$dir/released" "./$package" >"$dir/changes"
	sed -n "/^- Internal[.:]/d; s|^- |$package: |p" "$dir/changes" >>"$dir/found"
done
sed '/^#/d' scripts/api-breaks.txt | sort >"$dir/intended"
if ! sort "$dir/found" | diff "$dir/intended" -; then
	echo "The breaks since $commit (>) are not those of scripts/api-breaks.txt (<)."
	failed="$failed names"
fi

# The files are outside this module, so they are compiled with today's packages, as a user's are.
mkdir "$dir/guide"
awk -v to="$dir/guide/main.go" '
	/^```/ { code = /^```go/; next }
	code && /^package / && programs++ { sub(/\.go$/, "_test.go", to) }
	code { print >to }' "$dir/release/docs/guides/go-client.md"
go vet "$dir"/guide/main.go "$dir"/guide/main_test.go || failed="$failed go-client.md"
go vet "$dir"/release/examples/orders/*.go || failed="$failed examples/orders"
for package in client ferrytest; do
	go vet "$dir/release/$package/example_test.go" || failed="$failed $package/example_test.go"
done

scripts/test-get.sh || failed="$failed go-get"
if [ -n "$failed" ]; then
	echo "test-api: FAILED:$failed"
	exit 1
fi
echo "test-api: ok"
