#!/bin/sh
# Builds the files of a release: build.sh VERSION FOLDER [SYSTEM/ARCHITECTURE...]
#
# Each platform gets an archive, and Linux also a Debian package. SHA256SUMS lists them all. The same
# commit, version and tools give the same bytes, because every file has the time of the commit.
# The Makefile passes that commit in the variable COMMIT.
set -eu
cd "$(dirname "$0")/../.."
umask 022
export LC_ALL=C TZ=UTC

target=release
. scripts/need.sh

fail() {
	echo "$target: FAILED: $*" >&2
	exit 1
}

[ $# -ge 2 ] || fail "usage: $0 VERSION FOLDER [SYSTEM/ARCHITECTURE...]"
version=${1#v} out=$2 commit=${COMMIT:-}
shift 2
[ $# -gt 0 ] || set -- linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64
case $version in
'' | *[!0-9A-Za-z.+-]*) fail "the version \"$version\" may have only letters, digits and .+-, as in VERSION=0.11.0" ;;
esac
# Many commits share a version that ends in -dev, so the names of its files have the commit too.
case $version in
*-dev) label=$version${commit:++$commit} ;;
*) label=$version ;;
esac

need dpkg command -v dpkg-deb
need tar sh -c 'tar --version | grep GNU'
need zip command -v zip
# With GOTOOLCHAIN=local, Go ignores the toolchain line, and a release could lack Go's security fixes.
toolchain=$(sed -n 's/^toolchain //p' go.mod)
printf '%s\n' "$toolchain" "$(go env GOVERSION)" | sort -CV ||
	fail "a release needs $toolchain or later, not $(go env GOVERSION): set GOTOOLCHAIN=auto"
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)} ||
	fail "outside of a Git clone, set SOURCE_DATE_EPOCH to the time that the files get, in seconds since 1970"
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
mkdir "$work/out"

# compile SYSTEM ARCHITECTURE FILE: builds the program, static and without the fault suite.
compile() {
	cli=github.com/ferrymq/ferrymq/cmd/ferry/internal/cli
	CGO_ENABLED=0 GOOS=$1 GOARCH=$2 go build -trimpath -tags slim \
		-ldflags "-s -w -X $cli.Version=$version -X $cli.Commit=$commit" -o "$3" ./cmd/ferry
}

# notices SYSTEM ARCHITECTURE: prints the licences of Go and of the modules in the program. Most of them
# ask for that in every copy.
notices() {
	echo "ferry contains the following software. \`ferry version --modules\` says where its source code is."
	CGO_ENABLED=0 GOOS=$1 GOARCH=$2 go list -tags slim -deps \
		-f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/ferry >"$work/modules"
	echo "$(go env GOVERSION) $(go env GOROOT)" >>"$work/modules"
	sort -u "$work/modules" | while read -r module folder; do
		files=$(find "$folder/" -maxdepth 1 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) | sort)
		[ -n "$files" ] || fail "$module has no licence file"
		echo "$files" | while read -r file; do
			printf '\n==== %s: %s ====\n\n' "$module" "${file##*/}"
			cat "$file"
		done
	done
}

# manual FOLDER: copies the README and the manual.
manual() {
	mkdir -p "$1"
	find README.md CHANGELOG.md CONTRIBUTING.md docs examples/workers transport/*.md cluster/backup/*.md jepsen/faults.md \
		-type f ! -name '*.go' ! -name '*.pyc' ! -path '*/testdata/*' |
		tar -c -T - | tar -x --no-same-owner -C "$1"
	chmod -R u=rwX,go=rX "$1"
}

# Prints the version in a form that dpkg orders rightly: builds of 1.2.0-dev by their time, then
# 1.2.0-rc1, 1.2.0, and what `git describe` calls its successors. Other names come before all releases.
debian_version() {
	stamp=$(date -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)
	case $version in
	[0-9]*.*-dev) echo "${version%-dev}~dev+$stamp${commit:+.$commit}" | tr - . ;;
	[0-9]*.*) echo "$version" | sed -E 's/-([0-9]+)-(g[0-9a-f]+)/+\1.\2/; s/-dirty$/+dirty/; s/-/~/; s/-/./g' ;;
	*) echo "0~$stamp.$version" | tr - . ;;
	esac
}

# package ARCHITECTURE FOLDER: builds the Debian package from the folder of an archive.
package() {
	root=$work/debian-$1 debian=scripts/release/debian
	install -D -m 755 "$2/ferry" "$root/usr/bin/ferry"
	install -D -m 644 "$2/completions/ferry.bash" "$root/usr/share/bash-completion/completions/ferry"
	install -D -m 644 "$2/completions/ferry.zsh" "$root/usr/share/zsh/vendor-completions/_ferry"
	install -D -m 644 "$2/completions/ferry.fish" "$root/usr/share/fish/vendor_completions.d/ferry.fish"
	install -D -m 644 $debian/ferry.yml "$root/etc/ferry/ferry.yml"
	install -D -m 644 docs/operations/deploy/ferry.logrotate "$root/etc/logrotate.d/ferry"
	install -d "$root/usr/lib/systemd/system" "$root/DEBIAN"
	sed 's|/usr/local/bin/|/usr/bin/|' docs/operations/deploy/ferry.service >"$root/usr/lib/systemd/system/ferry.service"
	manual "$root/usr/share/doc/ferrymq"
	cp "$2/THIRD-PARTY.txt" "$root/usr/share/doc/ferrymq/"

	install -m 755 $debian/postinst $debian/prerm $debian/postrm "$root/DEBIAN/"
	(cd "$root" && find etc -type f | sort | sed 's|^|/|' >DEBIAN/conffiles && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
	{
		cat $debian/control
		echo "Version: $(debian_version)"
		[ -z "$commit" ] || echo "Commit: $commit"
		echo "Architecture: $1"
		echo "Installed-Size: $(find "$root" -type f -printf '%s\n' | awk '{ n += int($1 / 1024) + 1 } END { print n }')"
	} >"$root/DEBIAN/control"
	dpkg-deb --root-owner-group -Zxz -z3 --build "$root" "$work/out/ferrymq_${label}_$1.deb" >/dev/null
}

# The program for this machine writes the completions, which are the same everywhere.
compile "$(go env GOHOSTOS)" "$(go env GOHOSTARCH)" "$work/ferry"
mkdir "$work/completions"
for shell in bash zsh fish; do
	"$work/ferry" completion $shell >"$work/completions/ferry.$shell"
done
"$work/ferry" completion powershell >"$work/completions/ferry.ps1"

for platform; do
	echo "$target: $platform"
	system=${platform%/*} architecture=${platform#*/}
	name=ferrymq_${label}_${system}_$architecture
	manual "$work/$name"
	cp -R "$work/completions" "$work/$name/"
	compile "$system" "$architecture" "$work/$name/"
	notices "$system" "$architecture" >"$work/$name/THIRD-PARTY.txt"
	find "$work/$name" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +

	if [ "$system" = windows ]; then
		(cd "$work" && find "$name" | sort | zip -q -X "out/$name.zip" -@)
	else
		tar -c --sort=name --owner=0 --group=0 --numeric-owner -I 'gzip -n' -f "$work/out/$name.tar.gz" -C "$work" "$name"
	fi
	[ "$system" != linux ] || package "$architecture" "$work/$name"
done

(cd "$work/out" && sha256sum ferrymq_* >SHA256SUMS)
mkdir -p "$out"
rm -f "$out"/ferrymq_*.tar.gz "$out"/ferrymq_*.zip "$out"/ferrymq_*.deb # SHA256SUMS would not list those of an earlier run
mv "$work"/out/* "$out/"
FERRY_RELEASE=$(realpath "$out") FERRY_PLATFORMS="$*" go test -C scripts/release -count=1 -vet=off files_test.go ||
	fail "the files in $out are not complete"
echo "$target: ok, in $out:"
cut -d ' ' -f 3 "$out/SHA256SUMS"
