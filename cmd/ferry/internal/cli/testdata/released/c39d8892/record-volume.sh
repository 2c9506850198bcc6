#!/bin/bash
# Records the volume of a released build's container: unshare --net record-volume.sh PROGRAM
# It runs the image's command with the image's variables and ports, and writes volume.tar.gz into the
# present folder. The container has a user and a vhost from RabbitMQ's variables, a queue from a file
# of definitions, and a message. It needs ip and Debian's pika.
set -eu
F=$1
out=$PWD
cd "$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; rm -rf "$PWD"' EXIT
ip link set lo up
mkdir volume
echo '{"vhosts":[{"name":"shop"}],"queues":[{"name":"orders","vhost":"shop","durable":true,"auto_delete":false,"arguments":{}}]}' > definitions.json
export FERRY_CONTAINER=true FERRY_DATA=$PWD/volume FERRY_LISTEN=0.0.0.0:7700 FERRY_GOSSIP=0.0.0.0:7701 FERRY_HTTP=0.0.0.0:7702
RABBITMQ_DEFAULT_USER=admin RABBITMQ_DEFAULT_PASS=recorded-password RABBITMQ_DEFAULT_VHOST=shop \
	FERRY_DEFINITIONS=definitions.json FERRY_LOG_FILE_BYTES=1MiB "$F" container &
node=$!
for _ in $(seq 120); do "$F" health > /dev/null 2>&1 && break; sleep 0.5; done
/usr/bin/python3 - <<'END'
import pika
with pika.BlockingConnection(pika.URLParameters("amqp://admin:recorded-password@127.0.0.1/shop")) as connection:
    ch = connection.channel()
    ch.confirm_delivery()
    ch.basic_publish("", "orders", "two chairs", mandatory=True)
END
kill -TERM $node
wait $node
tar --owner 0 --group 0 --sparse --exclude reserve -czf "$out/volume.tar.gz" volume definitions.json
