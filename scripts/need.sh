# shellcheck shell=sh
# For the scripts of targets that need Debian's packages. They set $target to their name.

# Installs a package without starting its service, which could listen on all addresses.
install_stopped() (
	set +e
	policy=/usr/sbin/policy-rc.d forbidden=101
	$policy "$1" start 2>/dev/null
	if [ $? != $forbidden ]; then
		[ ! -e $policy ] || mv $policy $policy.saved || exit
		trap 'rm -f $policy; [ ! -e $policy.saved ] || mv $policy.saved $policy' EXIT
		trap 'exit 130' HUP INT TERM
		printf '#!/bin/sh\nexit %d\n' $forbidden >$policy && chmod +x $policy || exit
	fi
	DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=600 --no-install-recommends install "$1"
	systemctl disable "$1" 2>/dev/null || true # or the next boot would start it
)

# need PACKAGE CHECK...: install a Debian package unless the command CHECK succeeds. Without apt-get or
# root, end the script and name the package.
need() {
	package=$1
	shift
	"$@" >/dev/null 2>&1 && return 0
	echo "${target:?}: installing $package"
	if command -v apt-get >/dev/null 2>&1 && [ "$(id -u)" = 0 ]; then
		[ -n "${lists_updated:-}" ] || apt-get -q update
		lists_updated=yes
		install_stopped "$package"
	fi
	"$@" >/dev/null 2>&1 && return 0
	echo "$target: FAILED: \"$*\" fails, install the package $package"
	exit 1
}
