#!/bin/sh
# Writes the files of an earlier commit of this repository to a folder:
# export-release.sh COMMIT FOLDER
set -eu
repository=$(dirname "$0")/..
if ! git -C "$repository" cat-file -e "$1^{commit}"; then
	echo "commit $1 is not in this repository: fetch its whole history (git fetch --unshallow)" >&2
	exit 1
fi
mkdir -p "$2"
git -C "$repository" archive "$1" | tar -x -C "$2"
