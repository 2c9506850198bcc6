#!/bin/sh
# Makes a clone without built files, for tests of what a new user does: clone.sh DIRECTORY
# It includes the uncommitted changes of tracked files.
set -eu
root=$(dirname "$0")/..
git -c advice.detachedHead=false clone -q --shared "$root" "$1"
git -C "$root" diff --quiet HEAD || git -C "$root" diff-index --binary HEAD | git -C "$1" apply
