#!/bin/sh
# Compares random AMQP programs on a calm cluster with one whose leader changes, and with RabbitMQ on loopback.
# Usage: scripts/debian13.sh scripts/test-rabbitmq.sh FIRST_SEED PROGRAMS
set -u
cd "$(dirname "$0")/.." || exit 1

target=test-rabbitmq first=$1 programs=$2
. scripts/need.sh
. scripts/parts.sh

need rabbitmq-server test -x /usr/lib/rabbitmq/bin/rabbitmq-server
need python3-pika /usr/bin/python3 -c "import pika"
need jq command -v jq

# Runs the guide's move by shovel. It starts its own brokers, on the ports that the next part uses.
shovel() { build && /usr/bin/python3 scripts/shovel_test.py; }
part shovel shovel

export BENCH_DIR="$dir" NODES=1
trap 'scripts/peers/cluster.sh stop rabbit; rm -rf "$dir"' EXIT
scripts/peers/cluster.sh start rabbit || exit 1
read -r _ _ address _ <"$dir/rabbit/nodes"

compare() { GOGC=400 tests -tags long ./jepsen/sim -from "$first" -programs "$programs" "$@"; }

part rabbitmq compare -run '^TestAMQPProgramsRunAsOnRabbitMQ$' -parallel 16 -rabbitmq "${address##*:}"
part leaders compare -run '^TestAMQPProgramsNoticeNoChangeOfLeader$'
finish
