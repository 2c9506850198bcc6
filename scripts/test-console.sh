#!/bin/sh
# Tests that need Prometheus or Chromium. They are installed from Debian if they are missing; without
# apt-get or root the script fails and names what to install.
set -u
cd "$(dirname "$0")/.." || exit 1

target=test-console
. scripts/need.sh
. scripts/parts.sh

need prometheus sh -c 'command -v prometheus && command -v promtool'
need chromium command -v chromium
need eslint test -x /usr/bin/eslint
need node-typescript test -x /usr/bin/tsc

lint_scripts() {
	export NODE_PATH=/usr/share/nodejs # only Debian's own nodejs looks there
	/usr/bin/eslint -f unix --no-eslintrc -c scripts/doors/eslintrc.json --env browser console/web/scripts/*.js &&
		/usr/bin/tsc --noEmit --allowJs --checkJs --strict --skipLibCheck --target es2021 --lib es2021,dom,dom.iterable console/web/scripts/*.js
}

require_c
part scripts lint_scripts
part build build
part tests race_tests -tags console ./docs/operations/monitoring ./console
finish
