#!/bin/sh
# debian13.sh COMMAND...: runs a command in Debian 13, which has RabbitMQ 4 and current client libraries.
# On another Linux it needs root, and installs Debian 13 once in the folder DEBIAN13. The command shares
# the network, this clone, the temporary files and Go with the host.
set -eu
! grep -qsx VERSION_CODENAME=trixie /etc/os-release || exec "$@"

target=debian13
clone=$(cd "$(dirname "$0")/.." && pwd -P)
root=${DEBIAN13:-/var/cache/ferrymq-debian13}
if [ "$(uname) $(id -u)" != "Linux 0" ]; then
	echo "$target: FAILED: needs Debian 13, or root on another Linux"
	exit 1
fi
# The mounts end with the command, so deleting the folder never deletes files of the host.
[ -n "${DEBIAN13_UNSHARED:-}" ] || DEBIAN13_UNSHARED=yes exec unshare --mount "$0" "$@"

if [ ! -d "$root" ]; then
	# shellcheck source=scripts/need.sh
	. "$clone/scripts/need.sh"
	need debootstrap command -v debootstrap
	echo "$target: installing Debian 13 in $root"
	rm -rf "$root.new"
	debootstrap --variant=minbase --include=ca-certificates,iproute2,make,procps trixie "$root.new"
	printf '#!/bin/sh\nexit 101\n' >"$root.new/usr/sbin/policy-rc.d" # packages start no services
	chmod +x "$root.new/usr/sbin/policy-rc.d"
	mv "$root.new" "$root"
fi

cp /etc/hosts /etc/resolv.conf "$root/etc/"
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
goroot=$(go env GOROOT)
mount --bind "$root" "$root" # ip netns needs / to be a mount point
for folder in /dev /proc /sys /tmp "${TMPDIR:-/tmp}" "$clone" "$PWD" "$goroot" "$(go env GOCACHE)" "$(go env GOMODCACHE)"; do
	mkdir -p "$folder" "$root$folder"
	mount --rbind "$folder" "$root$folder"
done
PATH=$goroot/bin:/usr/sbin:/usr/bin exec chroot "$root" env --chdir "$PWD" LC_ALL=C.UTF-8 "$@"
