#!/bin/sh
# Fills an empty RabbitMQ that has the plugin rabbitmq_consistent_hash_exchange, and writes 3.10.8.json.
# Usage: fill.sh PORT
set -eu
rabbitmqctl add_vhost shop
rabbitmqctl add_vhost /old
rabbitmqctl set_permissions -p shop guest '.*' '.*' '.*'
rabbitmqctl set_permissions -p /old guest '.*' '.*' '.*'
rabbitmqctl set_vhost_limits -p shop '{"max-queues": 100}'
rabbitmqctl set_policy mirror '^(?!amq\.).*' '{"ha-mode": "all", "max-length": 1000}'
rabbitmqctl set_policy --priority 1 --apply-to queues orders '^orders$' '{"max-length": 2, "dead-letter-exchange": "dead"}'
rabbitmqctl set_policy --priority 1 --apply-to queues short '^short\.' '{"message-ttl": 100, "dead-letter-exchange": "dead", "dead-letter-routing-key": "late"}'
rabbitmqctl set_policy --priority 1 --apply-to queues full '^full\.' '{"max-length": 1, "overflow": "reject-publish"}'
rabbitmqctl set_policy --priority 2 --apply-to queues poison '^bills' '{"delivery-limit": 2, "dead-letter-exchange": "dead"}'
rabbitmqctl set_policy --priority 1 --apply-to exchanges rest '^events$' '{"alternate-exchange": "unrouted"}'
rabbitmqctl set_policy -p shop --apply-to queues size '' '{"max-length": 3, "max-length-bytes": 1000000, "expires": 86400000}'
rabbitmqctl set_operator_policy -p shop --apply-to queues cap '^orders$' '{"max-length": 1}'
./program.py "$1" declare unsupported
rabbitmqctl -q export_definitions - | jq -c 'del(.users[].password_hash, (.global_parameters[] | select(.name == "internal_cluster_id")))' > 3.10.8.json
