#!/bin/sh
# Tests the Helm chart and the manifests. Needs Docker, and the image and Helm, which make test-chart builds.
set -eu
cd "$(dirname "$0")/.."

target=test-chart
. scripts/need.sh
need shellcheck command -v shellcheck

export HELM="$PWD/build/helm"
if shellcheck charts/ferrymq/files/*.sh && go test -C scripts/release -count=1 -vet=off -parallel 4 -timeout 15m "$@" ./kubernetes; then
	echo "$target: ok"
else
	echo "$target: FAILED"
	exit 1
fi
