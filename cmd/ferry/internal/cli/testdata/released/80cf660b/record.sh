#!/bin/bash
# Records a data folder of a released build: record.sh PROGRAM STORE PORT
# It writes into the present folder, for STORE (wal or boltdb):
#   STORE.tar.gz    the data folder STORE, and the credentials of the users ops and billing
#   STORE-*.json    the build's own lists of queues, topics and users
#   wal.ferry.gz    a backup of the same state
# The node with wal is stopped, and the one with boltdb is killed.
set -eu
F=$1 store=$2 p=$3
out=$PWD
cd "$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null; rm -rf "$PWD"' EXIT
"$F" server --node n1 --data "$store" --listen 127.0.0.1:$p --gossip 127.0.0.1:$((p+1)) --http 127.0.0.1:$((p+2)) \
	--bootstrap-expect 1 --log-store "$store" --memory-limit 128MiB --snapshot-bytes 64KiB --trailing-bytes 32KiB > log 2>&1 &
node=$!
export FERRY_URL=ferry://127.0.0.1:$p FERRY_TIMEOUT=60s
q() { "$F" "$@" > /dev/null; }
await() { for _ in $(seq 600); do eval "$1" > /dev/null 2>&1 && return; sleep 0.1; done; echo "never: $1" >&2; exit 1; }
await '"$F" cluster status | grep "machine version 2$"'

q user add ops --admin --out ops.cred
q user add billing --publish orders --consume bills --publish-rate 500 --connections 20 --expires 87000h --out billing.cred
q user add scraper --look '>' --no-token
q user add gone --consume orders --manage stopped --out gone.cred
export FERRY_CREDENTIALS=$PWD/ops.cred
q user remove anonymous

q queue create backlog
q queue create work --failure-limit 1 --retry fixed
q queue create full --dedup-window 168h --dedup-capacity 100 --breaker --group-failure park --ttl 87000h --fair
q topic create orders
q topic subscribe orders bills --filter 'order.*.paid' --required
q topic subscribe orders audit
q topic subscribe orders stopped --credentials gone.cred
q user remove gone --force
q publish orders --subject order.7.paid paid
q publish orders --subject order.7.sent sent
q publish full --delay 80000h --priority 9 --tenant acme later
q publish full --dedup-id one --tenant acme now
q publish full --group g1 --tenant globex grouped
q tenant weight full acme 3
seq -f 'job %g' 100 | q publish work --lines
q consume work --count 2 --idle 1m --reject 'no such customer'
q consume work --count 60 --idle 1m

# Messages 501 to 9,000 wait in files, of which the first is partly dead.
for from in 1 3001 6001; do
	seq -f 'message %04g' $from $((from+2999)) | q publish backlog --lines
	sleep 3
done
await "ls $store/group-0/bodies | grep -i index"
q consume backlog --count 500 --idle 1m
q publish work 'last one'
"$F" consume audit --ack=false --follow --lease 1h > held.txt & # holds its leases when it is killed
await '[ -s held.txt ]'
kill -KILL $!

for what in queue topic user; do "$F" $what list -o json > "$out/$store-${what}s.json"; done
if [ "$store" = wal ]; then
	q backup create wal.ferry
	gzip -9n < wal.ferry > "$out/wal.ferry.gz"
	kill -TERM $node
else
	kill -KILL $node
fi
wait $node || true
tar --owner 0 --group 0 --sparse -czf "$out/$store.tar.gz" "$store" ops.cred billing.cred
