#!/bin/sh
# Tests that need Prometheus or Chromium. They are installed from Debian if they are missing; without
# apt-get or root the script fails and names what to install.
set -u
cd "$(dirname "$0")/.." || exit 1

# need PACKAGE COMMAND...: install a Debian package unless its commands exist. Debian starts the
# service of a new package, which the tests do not need.
need() {
	package=$1
	shift
	missing=""
	for command in "$@"; do
		command -v "$command" >/dev/null 2>&1 || missing="$missing $command"
	done
	[ -z "$missing" ] && return 0
	echo "test-console: installing $package for$missing"
	if command -v apt-get >/dev/null 2>&1 && [ "$(id -u)" = 0 ]; then
		apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -q -y --no-install-recommends install "$package"
		[ ! -d /run/systemd/system ] || systemctl disable --now "$package" 2>/dev/null
	fi
	for command in "$@"; do
		if ! command -v "$command" >/dev/null 2>&1; then
			echo "test-console: FAILED: $command is missing, install the package $package"
			exit 1
		fi
	done
}

need prometheus prometheus promtool
need chromium chromium

set -- -tags console ./docs/monitoring ./console
if go vet "$@" && go tool staticcheck "$@" && go test -race -count=1 -timeout 10m "$@"; then
	echo "test-console: ok"
else
	echo "test-console: FAILED"
	exit 1
fi
