#!/bin/bash
# Records a data folder of a released build: record.sh PROGRAM STORE PORT
# It makes STORE (wal or boltdb), and the build's own lists of queues and topics, in the
# present folder. Pack it with tar -czf STORE.tar.gz STORE.
F=$1 store=$2 p=$3
D=$PWD/$store
$F server --node n1 --data $D --listen 127.0.0.1:$p --gossip 127.0.0.1:$((p+1)) --http 127.0.0.1:$((p+2)) --bootstrap-expect 1 --log-store $store --snapshot-bytes 64KiB --trailing-bytes 32KiB > $store.log 2>&1 &
PID=$!
export FERRY_URL=ferry://127.0.0.1:$p FERRY_TIMEOUT=20s
for i in $(seq 100); do $F health >/dev/null 2>&1 && break; sleep 0.2; done
q() { "$F" "$@" > /dev/null || echo "failed: $*"; }
q queue create work --failure-limit 1 --retry fixed
q queue create full --dedup-window 168h --dedup-capacity 100 --breaker --group-failure park --ttl 87000h --fair
q topic create orders
q topic subscribe orders bills --filter 'order.*.paid' --required
q topic subscribe orders audit
head -c 60000 /dev/urandom | base64 -w 600 | head -100 | $F publish work --lines >/dev/null
q publish orders --subject order.7.paid paid
q publish orders --subject order.7.sent sent
q publish full --delay 80000h --priority 9 --tenant acme later
q publish full --dedup-id one --tenant acme now
q publish full --group g1 --tenant globex grouped
q tenant weight full acme 3
q consume work --count 2 --reject 'no such customer'
q consume work --count 60
q publish work 'last one'
$F consume audit --ack=false --follow --lease 1h > held.txt & C=$!      # holds its leases when it is killed
for i in $(seq 50); do [ -s held.txt ] && break; sleep 0.1; done
kill -KILL $C; 
$F queue list -o json > $store-queues.json; $F topic list -o json > $store-topics.json
kill -TERM $PID; wait $PID; echo "server $?"
