#!/bin/sh
# Builds an image without a registry: image.sh ferry|base|go NAME
#
#   ferry  the last stage of the Dockerfile, with the program of make static
#   base   a stand-in for its BASE_IMAGE, from Debian's packages busybox-static, dash and coreutils
#   go     a stand-in for its GO_IMAGE, from those packages and the Go of this machine
set -eu
cd "$(dirname "$0")/../.."
umask 022
name=${2:?usage: $0 ferry|base|go NAME}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

download() (cd "$work" && apt-get -qq download busybox-static)

# Sets $package to the directory that has the files of busybox-static. A missing package is only
# unpacked: that needs no root, and does not replace the BusyBox with which this machine boots.
find_busybox() {
	package=/
	[ "$(dpkg-query -Wf '${db:Status-Status}' busybox-static 2>/dev/null)" != installed ] || return 0
	package=build/busybox-static
	[ ! -d $package ] || return 0
	command -v apt-get >/dev/null &&
		{ download || { [ "$(id -u)" = 0 ] && apt-get -qq update && download; }; } &&
		mkdir -p build && dpkg-deb -x "$work"/busybox-static_*.deb $package
}

# Writes the files of the base image to root.tar.
pack_base() {
	find_busybox || { echo "image: FAILED: it needs Debian's package busybox-static" >&2 && exit 1; }
	root=$work/root program=$package/bin/busybox
	[ -f $program ] || program=$package/usr/bin/busybox
	install -D $program "$root/bin/busybox"
	for applet in $($program --list); do
		[ "$applet" = busybox ] || ln -s busybox "$root/bin/$applet"
	done
	# Unlike Docker's BusyBox, Debian's prefers its own nc to the one in PATH. So it must not start other programs.
	for tool in /bin/dash /usr/bin/env /usr/bin/timeout; do
		for file in $tool $(ldd $tool | grep -o '/[^ ]*'); do
			install -D "$file" "$root$file"
		done
	done
	ln -sf dash "$root/bin/sh"
	for file in /usr/share/doc/dash/copyright /usr/share/doc/coreutils/copyright; do
		[ ! -f $file ] || install -D -m 644 $file "$root$file"
	done
	install -d -m 1777 "$root/tmp"
	install -d "$root/etc" "$root/root"
	echo root:x:0:0:root:/root:/bin/sh >"$root/etc/passwd"
	echo root:x:0: >"$root/etc/group"
	install -D -m 644 -t "$root/usr/share/common-licenses" /usr/share/common-licenses/GPL-[23] /usr/share/common-licenses/LGPL-2.1
	tar -cf "$work/root.tar" --sort=name --mtime=@0 --owner=0 --group=0 -C "$root" .
}

# build_base NAME: unlike an import, a build gives the same image again, so containers are not replaced.
build_base() {
	pack_base
	printf 'FROM scratch\nADD root.tar /\n' >"$work/Dockerfile"
	docker build -q -t "$1" "$work"
}

# Lists the files of Go, of the module cache and of the build cache that a build of ferry reads. With
# them the build in Docker needs no network, and takes seconds because it only links.
go_files() {
	for part in VERSION go.env bin/go pkg/include pkg/tool; do
		echo "$goroot/$part"
	done
	find "$modules/cache/download" -name '*.mod' -o -name '*.info' -o -name '*.ziphash'
	# shellcheck disable=SC2016 # $ belongs to the template
	go list -tags slim -deps -f '{{if or .Standard (not .Module.Main)}}{{println .Dir}}
		{{- range .EmbedFiles}}{{$.Dir}}/{{println .}}{{end}}{{with .Module}}{{.Dir}}{{end}}{{end}}' ./cmd/ferry >"$work/sources"
	sort -u "$work/sources" | while read -r path; do
		find "$path" -maxdepth 1 -type f ! -name '*_test.go'
	done
	# A compiled package is a file HASH-d. Go finds it through a file *-a that contains the hash.
	go list -tags slim -deps -export -f '{{.Export}}' ./cmd/ferry >"$work/compiled"
	cat "$work/compiled"
	sed 's|.*/||; s|-d$||' "$work/compiled" | grep -rlFf - --include='*-a' "$cache"
}

case $1 in
base)
	build_base "$name"
	;;
go)
	goroot=$(go env GOROOT) modules=$(go env GOMODCACHE) cache=$(go env GOCACHE)
	pack_base
	go_files >"$work/files"
	echo /etc/ssl/certs/ca-certificates.crt >>"$work/files" # for root.sh
	sed 's|^/||' "$work/files" | sort -u | tar -rhf "$work/root.tar" -C / -T -
	docker import -c "ENV PATH=$goroot/bin:/bin GOMODCACHE=$modules GOCACHE=$cache GOPROXY=off GOTOOLCHAIN=local" \
		-c "LABEL stand-in=$name" "$work/root.tar" "$name"
	;;
ferry)
	if [ -z "${BASE_IMAGE:-}" ] && find_busybox; then
		export BASE_IMAGE=ferrymq-base:local
		build_base $BASE_IMAGE >/dev/null
	fi
	[ -n "${BASE_IMAGE:-}" ] || echo "image: Debian's busybox-static is not available, so Docker pulls BusyBox; BASE_IMAGE=scratch does without a shell"
	rm -rf build/image/root
	scripts/container/root.sh build/image/root
	sed '/^FROM .* AS build$/,/^$/d; s|--from=build ||; s|/out/||g' Dockerfile >build/image/Dockerfile
	docker build -q --build-arg BASE_IMAGE -t "$name" build/image
	;;
*)
	echo "usage: $0 ferry|base|go NAME" >&2
	exit 2
	;;
esac
