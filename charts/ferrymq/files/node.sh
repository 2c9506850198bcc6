# shellcheck shell=sh
# Starts a node. The arguments are the flags of `ferry server`.
set -eu

# A node that was removed ends with 13, and stays out for as long as its pod exists. A later pod
# of that name joins as a new node, also if it first has to learn of the removal.
if [ ! -e /run/ferry/was-ready ]; then
	if ferry doctor --removed >/dev/null 2>&1; then
		echo "this node was removed from the cluster: emptying its volume to join again"
		# In this order, an interruption leaves no replica without the note of its removal.
		rm -rf /data/group-*
		rm -f /data/identity*
		find /data -mindepth 1 -maxdepth 1 ! -name lost+found -exec rm -rf {} +
	fi
	(
		until ferry health >/dev/null 2>&1; do sleep 1; done
		touch /run/ferry/was-ready
	) &
fi

# A recovery needs a stopped node. So the operator writes the names of the lost nodes to this file, and
# ends the container. A node whose recovery is refused starts as it was.
if [ -e /run/ferry/recover ]; then
	lost=$(cat /run/ferry/recover)
	rm /run/ferry/recover
	ferry cluster recover --force --lost="$lost" || echo "the recovery has failed"
fi

# A label may have dots, but the name of a zone may not.
FERRY_ZONE=$(echo "${FERRY_ZONE:-}" | tr . _)

# Further pods only join. Otherwise three new ones could form a second cluster while the others are down.
if [ "${POD##*-}" -lt "$FOUNDERS" ]; then
	export FERRY_BOOTSTRAP_EXPECT="$FOUNDERS"
fi
exec ferry server "$@"
