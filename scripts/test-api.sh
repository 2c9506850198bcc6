#!/bin/sh
# Compares the Go packages for users with those of a release: test-api.sh COMMIT
# Fails if a program of that release might no longer compile. The tests of client compile such
# programs, which covers the aliases in transport, and those of the command line compare commands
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
	# apidiff exits with 0 whatever it finds.
	"$dir/apidiff" -incompatible "$dir/released" "./$package" >"$dir/changes"
	if changes=$(grep . "$dir/changes"); then
		printf '%s differs from %s:\n%s\n' "$package" "$commit" "$changes"
		failed="$failed $package"
	fi
done
scripts/test-get.sh || failed="$failed go-get"
if [ -n "$failed" ]; then
	echo "test-api: FAILED:$failed"
	exit 1
fi
echo "test-api: ok"
