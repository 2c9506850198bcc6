#!/bin/sh
# debian13.sh COMMAND...: runs a command in Debian 13, which has RabbitMQ 4 and current client libraries.
# On another Linux it needs root, and installs Debian 13 once in the folder DEBIAN13. The command shares
# the network, Go, this clone, the home folders and the temporary files with the host.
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

if [ ! -f "$root/etc/os-release" ]; then
	# shellcheck source=scripts/need.sh
	. "$clone/scripts/need.sh"
	need debootstrap command -v debootstrap
	echo "$target: installing Debian 13 in $root"
	rm -rf "$root.new"
	debootstrap --variant=minbase --include=ca-certificates,make,procps trixie "$root.new"
	printf '#!/bin/sh\nexit 101\n' >"$root.new/usr/sbin/policy-rc.d" # packages start no services
	chmod +x "$root.new/usr/sbin/policy-rc.d"
	mv -T "$root.new" "$root"
fi

for file in /etc/hosts /etc/resolv.conf /etc/ssl/certs/ca-certificates.crt; do
	[ ! -f $file ] || cmp -s $file "$root$file" || cp $file "$root$file"
done
goroot=$(go env GOROOT)
mount --bind "$root" "$root" # ip netns needs / to be a mount point
for folder in /dev /proc /sys /home /root /tmp "${TMPDIR:-/tmp}" "$clone" \
	"$goroot" "$(realpath "$goroot/src/..")" "$(go env GOCACHE)" "$(go env GOMODCACHE)"; do
	mkdir -p "$folder" "$root$folder"
	mount --rbind "$folder" "$root$folder"
done
exec chroot "$root" /usr/bin/env --chdir "$(pwd -P)" PATH="$goroot/bin:/usr/sbin:/usr/bin" LC_ALL=C.UTF-8 "$@"
