#!/bin/sh
# Tests what other languages and frameworks use: the modules in adapters, the programs in
# examples/workers, and the doors with unchanged SDKs (scripts/doors). Their tools are installed from
# Debian if they are missing; without apt-get or root the script fails and names what to install.
set -u
cd "$(dirname "$0")/.." || exit 1

target=test-clients
. scripts/need.sh
. scripts/parts.sh

python=/usr/bin/python3 # the one that has Debian's packages
for module in boto3 celery pika pycurl flake8 mypy; do
	need "python3-$module" $python -c "import $module"
done
need python3-qpid-proton $python -c 'import proton'
for program in chromium curl haproxy jq openssl shellcheck; do
	need $program command -v $program
done
need ruby-bunny /usr/bin/ruby -e 'require "bunny"'
need syslog-ng-mod-amqp sh -c '/usr/sbin/syslog-ng --version | grep -q afamqp'
need iproute2 command -v ip
need nodejs command -v node
need eslint test -x /usr/bin/eslint
need node-typescript test -x /usr/bin/tsc

python_lint() {
	awk '/^```/ { code = /python/; next } code' docs/guides/tutorial.md >"$dir/shop.py"
	awk '/^```/ { code = /python/; next } code' docs/guides/ordering.md >"$dir/ordering.py"
	set -- examples/workers/*.py scripts/doors/testdata/*.py scripts/container/*.py scripts/peers/*.py "$dir/shop.py" "$dir/ordering.py"
	# boto3, Celery, oslo.messaging, pika and Proton have no types.
	$python -m flake8 --max-line-length 120 "$@" &&
		$python -m mypy --strict --ignore-missing-imports --allow-untyped-decorators --cache-dir "$dir/mypy" "$@"
}

# Prints the folder with the types of Node's library. They are part of Debian's nodejs, but not of
# other builds. Beside one of those, Debian's package is unpacked instead of installed.
node_types() {
	types=/usr/share/nodejs/@types
	if [ ! -d $types/node ]; then
		version=$(apt-cache madison nodejs | awk '$3 ~ /dfsg/ { print $3; exit }')
		if ! (cd "$dir" && apt-get -qq download "nodejs=$version" && dpkg-deb -x nodejs_*.deb nodejs) >&2; then
			echo "$target: the types of Node are missing, install Debian's package nodejs" >&2
			return 1
		fi
		types=$dir/nodejs$types
	fi
	echo "$types"
}

node_lint() {
	export NODE_PATH=/usr/share/nodejs # only Debian's own nodejs looks there
	/usr/bin/eslint -f unix --no-eslintrc -c scripts/doors/eslintrc.json examples/workers/*.mjs &&
		types=$(node_types) &&
		/usr/bin/tsc --noEmit --allowJs --checkJs --strict --skipLibCheck --target es2021 --lib es2021 --module node16 \
			--typeRoots "$types" --types node examples/workers/*.mjs
}

# module FOLDER tests|race_tests
module() (cd "$1" && "$2" -parallel "$at_once" ./...)

# Its Shutdown nacks nothing, unlike that of later releases.
older_gocloud() (
	cd adapters/gocloud && cp go.mod go.sum "$dir" && go mod edit -require gocloud.dev@v0.49.0 "$dir/go.mod" &&
		race_tests -modfile "$dir/go.mod" -mod mod -run TestDriver .
)

require_c
part shell shellcheck -x examples/workers/*.sh scripts/need.sh scripts/parts.sh scripts/race-exec.sh scripts/lint.sh scripts/container/test.sh scripts/test-clients.sh scripts/test-frameworks.sh scripts/test-oslo.sh \
	scripts/debian13.sh scripts/test-rabbitmq.sh
part python python_lint
part node node_lint
part build build
for adapter in adapters/*/; do
	part "${adapter%/}" module "$adapter" race_tests
done
part gocloud-0.49 older_gocloud
part doors module scripts/doors tests # without -race: the programs under test are other processes
finish
