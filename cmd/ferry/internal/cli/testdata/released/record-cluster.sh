#!/bin/bash
# Records the data folders of three killed nodes with unequal logs: record-cluster.sh PROGRAM PORT
# It writes cluster.tar.gz into the present folder, with the folders n1, n2 and n3. The nodes use nine ports.
#
# The queues orders and billing.in each got the numbers 1 to 1010, with 100 digits, and 1 to 200 were acked.
# If the release has shards, billing.in is in the shard billing.
#   n3 was killed after message 500. The others have newer snapshots.
#   n2 was killed after message 1010. It has all that was confirmed.
#   n1 was the leader. It also has entries that were never committed, with message 1011.
set -eu
F=$1 p=$2
out=$PWD
cd "$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; rm -rf "$PWD"' EXIT
export FERRY_URL=ferry://127.0.0.1:$p FERRY_TIMEOUT=60s
q() { "$F" "$@" > /dev/null; }
await() { for _ in $(seq 600); do eval "$1" > /dev/null 2>&1 && return; sleep 0.1; done; echo "never: $1" >&2; exit 1; }
numbers() { seq -f %0100g "$1" "$2"; }
publish() { for queue in orders billing.in; do numbers "$1" "$2" | q publish $queue --lines; done; }
ack() { for queue in orders billing.in; do q consume $queue --count "$1" --idle 1m; done; }
end() { kill -KILL "${node[$1]}"; wait "${node[$1]}" 2> /dev/null || true; }

groups=(0) flags=()
if "$F" --help | grep -q '^  shard '; then
	groups=(0 1) flags=(--log-file-bytes 2MiB)
fi
for n in 1 2 3; do
	at=$((p + 3*(n-1)))
	# With the long timeouts, n1 still leads when it is alone.
	"$F" server --node n$n --data n$n --listen 127.0.0.1:$at --gossip 127.0.0.1:$((at+1)) --http 127.0.0.1:$((at+2)) \
		--join 127.0.0.1:$((p+1)),127.0.0.1:$((p+4)) --bootstrap-expect 3 --memory-limit 256MiB \
		--snapshot-bytes 64KiB --trailing-bytes 32KiB "${flags[@]}" \
		--raft-heartbeat-timeout 5s --raft-election-timeout 5s --raft-leader-lease-timeout 5s > n$n.log 2>&1 &
	node[n]=$!
done
await '"$F" queue create orders'
if [ ${#groups[@]} = 2 ]; then
	await '"$F" shard create billing'
	await '[ "$("$F" cluster status -o json | grep -o "\"failure_tolerance\":1" | wc -l)" -ge 2 ]'
	await '"$F" cluster transfer-leader n1 --shard billing'
fi
await '"$F" cluster transfer-leader n1'
q queue create billing.in

publish 1 500
ack 100
end 3
for first in 501 601 701 801 901; do publish $first $((first+99)); done
ack 100
for group in "${groups[@]}"; do
	await "ls n1/group-$group/snapshots/*/meta.sum n2/group-$group/snapshots/*/meta.sum"
done

# These publishers open their sessions while there is a majority.
for queue in orders billing.in; do
	{ numbers 1001 1010; await '[ -e alone ]'; numbers 1011 1011; } | "$F" publish $queue --lines > /dev/null 2>&1 &
	await '"$F" queue show $queue -o json | grep "\"published\":1010"'
done
end 2
touch alone
sleep 3
end 1

# The copies have holes in place of the space that the logs have reserved, so they unpack quickly.
mkdir sparse
cp -a --sparse=always n1 n2 n3 sparse
tar --owner 0 --group 0 --sparse --exclude reserve -czf "$out/cluster.tar.gz" -C sparse n1 n2 n3
