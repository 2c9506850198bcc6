#!/usr/bin/env bash
# Puts an empty folder on a file system that has a journal, as servers have: without one a sync is
# cheaper for every broker.
#
#   journal.sh mount DIR     mounts an ext4 from the file DIR.img if DIR needs it; prints what DIR is on
#   journal.sh unmount DIR   undoes that
set -euo pipefail
dir=${2:?mount|unmount DIR}

has_journal() {
	case $type in
	xfs | btrfs | zfs) ;; # the last two have a log for syncs instead
	ext[34]) compgen -G "/proc/fs/jbd2/$(basename "$(readlink -f "$device")")-*" >/dev/null ;;
	*) false ;;
	esac
}

case $1 in
mount)
	read -r device type < <(findmnt -nvo SOURCE,FSTYPE -T "$dir" | tail -1)
	if has_journal; then
		echo "$type with a journal, on $device"
	elif truncate -s 48G "$dir.img" && mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$dir.img" >&2 &&
		mount -o loop "$dir.img" "$dir"; then
		# Without direct I/O every byte passes the page cache twice.
		losetup --direct-io=on "$(findmnt -no SOURCE "$dir")" && io=direct || io=buffered
		echo "ext4 with a journal, on a loop device with $io I/O ($type on $device has no journal)"
	else
		rm -f "$dir.img"
		echo "$dir is on $type without a journal, and no ext4 could be mounted there: run as root with" \
			"e2fsprogs and loop devices, or set TMPDIR to a folder on ext4 or XFS with a journal" >&2
		exit 1
	fi
	;;
unmount)
	[ -f "$dir.img" ] || exit 0
	if mountpoint -q "$dir"; then umount --lazy "$dir"; fi # which frees the loop device
	rm "$dir.img"
	;;
*) echo "unknown command $1" >&2; exit 1 ;;
esac
