#!/bin/bash
# Records a data folder of a released build: record.sh PROGRAM STORE PORT INTERRUPT
# INTERRUPT is the program of ../../interrupt.
# It writes into the present folder, for STORE (wal or boltdb):
#   STORE.tar.gz    the data folder STORE, the credentials of the users ops, billing and app, and the
#                   answers to a take and a receive; without the folder reserve, which only holds space
#   STORE-*.json    the build's own lists of queues, topics, users, exchanges, bindings and schedules
#   STORE-export.yml  its export of the vhosts and policies
#   wal.ferry.gz    a backup of the same state
# The node with wal is stopped, and the one with boltdb is killed. It needs curl and Debian's pika.
set -eu
F=$1 store=$2 p=$3 interrupt=$4
out=$PWD
cd "$(mktemp -d)"
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; rm -rf "$PWD"' EXIT
head -c 32 /dev/urandom | base64 > sqs.key
"$F" server --node n1 --data "$store" --listen 127.0.0.1:$p --gossip 127.0.0.1:$((p+1)) --http 127.0.0.1:$((p+2)) \
	--api 127.0.0.1:$((p+3)) --amqp 127.0.0.1:$((p+4)) --log-file-bytes 2MiB --sqs-key-file sqs.key \
	--bootstrap-expect 1 --log-store "$store" --memory-limit 256MiB --snapshot-bytes 64KiB --trailing-bytes 32KiB > log 2>&1 &
node=$!
export FERRY_URL=ferry://127.0.0.1:$p FERRY_TIMEOUT=60s
q() { "$F" "$@" > /dev/null; }
await() { for _ in $(seq 600); do eval "$1" > /dev/null 2>&1 && return; sleep 0.1; done; echo "never: $1" >&2; exit 1; }
await '"$F" cluster status | grep "machine version 10$"'

# SQS needs no signature while the cluster is open.
sqs() { curl -fsS 127.0.0.1:$((p+3)) -H 'Content-Type: application/x-amz-json-1.0' -H "X-Amz-Target: AmazonSQS.$1" -d "$2"; }
fifo='"QueueUrl":"http://127.0.0.1/000000000000/mail.fifo"'
{
	sqs CreateQueue '{"QueueName":"failed.fifo","Attributes":{"FifoQueue":"true"}}'
	sqs CreateQueue '{"QueueName":"mail.fifo","tags":{"team":"shop"},"Attributes":{"FifoQueue":"true","VisibilityTimeout":"43200",
		"RedrivePolicy":"{\"deadLetterTargetArn\":\"arn:aws:sqs:us-east-1:000000000000:failed.fifo\",\"maxReceiveCount\":5}"}}'
	q queue update mail.fifo --ttl 87000h # SQS allows 14 days, and the recording must last
	for n in 1 2; do
		sqs SendMessage '{'"$fifo"',"MessageBody":"mail '$n'","MessageGroupId":"g","MessageDeduplicationId":"d'$n'",
			"MessageAttributes":{"size":{"DataType":"Number","StringValue":"7"}}}'
	done
	sqs ReceiveMessage "{$fifo}" # it returns when anonymous is removed
} > /dev/null

# A message whose visibility timeout was set to 0. Its handle can still delete it.
standard='"QueueUrl":"http://127.0.0.1/000000000000/visible"'
{
	sqs CreateQueue '{"QueueName":"visible"}'
	q queue update visible --ttl 87000h
	q publish visible first
	sqs ReceiveMessage "{$standard}" > received.json
	sqs ChangeMessageVisibility "{$standard,$(grep -o '"ReceiptHandle":"[^"]*"' received.json),\"VisibilityTimeout\":0}"
} > /dev/null

q user add ops --admin --out ops.cred
q user add billing --publish orders --consume bills --publish-rate 500 --connections 20 --expires 87000h --out billing.cred
q user add scraper --look '>' --no-token
q user add gone --consume orders --consume shop --manage stopped --manage unbound --publish unbound --out gone.cred
export FERRY_CREDENTIALS=$PWD/ops.cred
q user remove anonymous

q queue create backlog
q queue create work --failure-limit 1 --retry fixed
q queue create full --dedup-window 168h --dedup-capacity 100 --breaker --group-failure park --ttl 87000h --fair
q topic create orders
q topic subscribe orders bills --filter 'order.*.paid' --required
q topic subscribe orders audit
q topic subscribe orders stopped --credentials gone.cred
q queue create unbound
q exchange create rest --type fanout
q exchange create shop --type topic --alternate rest
q exchange bind shop unbound --key 'order.#' --credentials gone.cred
q cron add orphan --every 8000h --to unbound never --credentials gone.cred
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

token=$(sed -n 's/^token: *//p' ops.cred)
/usr/bin/python3 - "amqp://ops:$token@127.0.0.1:$((p+4))" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    ch.confirm_delivery()
    ch.queue_declare("retry@shop", durable=True)
    ch.queue_bind("retry@shop", "rest")
    ch.queue_bind("retry@shop", "amq.match", arguments={"x-match": "any", "n": 7})
    ch.queue_declare("tasks", durable=True, arguments={"x-queue-type": "quorum", "x-max-length": 10, "x-dead-letter-exchange": "rest"})
    ch.queue_bind("tasks", "shop", "order.*")
    for body in "task 1", "task 2":
        ch.basic_publish("shop", "order.paid", body, pika.BasicProperties(headers={"n": 7}, user_id="ops", app_id="shop"))
    ch.basic_reject(ch.basic_get("tasks")[0].delivery_tag, requeue=False)
    while ch.queue_declare("retry@shop", passive=True).method.message_count == 0:
        connection.sleep(0.1)
END

# A vhost with a password, policies, and a letter that a policy has forwarded. The author of one policy is removed.
printf 'vhosts:\n  - name: store\n    default-queue-type: quorum\n  - name: safe\n' > vhosts.yml
q apply vhosts.yml
q user add clerk --publish 'vhost.store.>' --consume 'vhost.store.>' --manage 'vhost.store.>' --no-token
echo recorded-password | q user password clerk --login svc.clerk
q policy set keep '^jobs' '{"dead-letter-exchange": "failures"}' --apply-to queues --vhost store
q policy set short '^jobs' '{"max-length": 2}' --apply-to queues --vhost store --operator
q user add author --admin --out author.cred
q policy set rest '^events' '{"alternate-exchange": "failures"}' --apply-to exchanges --vhost store --credentials author.cred
q user remove author --force
/usr/bin/python3 - "amqp://svc.clerk:recorded-password@127.0.0.1:$((p+4))/store" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    ch.confirm_delivery()
    ch.exchange_declare("failures", "fanout", durable=True)
    ch.queue_declare("failed", durable=True)
    ch.queue_bind("failed", "failures")
    ch.queue_declare("jobs", durable=True)
    ch.basic_publish("", "jobs", "job 1")
    ch.basic_reject(ch.basic_get("jobs")[0].delivery_tag, requeue=False)
    while ch.queue_declare("failed", passive=True).method.message_count == 0:
        connection.sleep(0.1)
END

# Prefixes and a part of a right.
q user add app --publish 'app-**' --consume 'app-**' --manage 'bind:app-**' --out app.cred
q queue create app-in
q publish app-in 'from app' --credentials app.cred

q exchange create parts --type x-consistent-hash
q exchange create parts-by-header --type x-consistent-hash --hash-header customer
for weight in 1 2; do
	q queue create part-$weight
	q exchange bind parts part-$weight --key $weight
	q exchange bind parts-by-header part-$weight --key $weight
done
for n in $(seq 12); do q exchange publish parts --key customer-$n customer-$n; done

# A vhost with protection. One breaker is opened by hand, and two are half open at the end.
q policy set protect '.*' '{"retry":"exponential","failure-limit":10,"breaker":true,"drop-dead-letters":false}' --operator --vhost safe
safe="amqp://ops:$token@127.0.0.1:$((p+4))/safe"
/usr/bin/python3 - "$safe" <<'END' 2> worker.log &
import itertools, pika, sys
ch = pika.BlockingConnection(pika.URLParameters(sys.argv[1])).channel()
ch.confirm_delivery()
for queue in "held", "probing", "failing":
    ch.queue_declare(queue, durable=True)
    for n in range(12):
        ch.basic_publish("", queue, "job %02d" % n)
for tag in [ch.basic_get("probing")[0].delivery_tag for _ in range(10)]:
    ch.basic_nack(tag)
# This consumer opens its own breaker, and holds its probes until the node ends.
for method, _, _ in itertools.islice(ch.consume("failing"), 10):
    ch.basic_nack(method.delivery_tag)
ch.connection.sleep(600)
END
await '"$F" consumer list vhost.safe.failing | grep half.open'
await '"$F" queue show vhost.safe.failing -o json | grep "\"leased\":12"'
q breaker open vhost.safe.held

# Letters that protect has kept, a queue that waits for retries, consumer timeouts and deduplication.
q policy set timed '^timed' '{"consumer-timeout":1000}' --apply-to queues --vhost safe
q policy set payments '^payments' '{"dedup-window":"168h","dedup-capacity":100,"fair":true}' --apply-to queues --vhost safe
q policy set renders '^renders' '{"unique":true}' --apply-to queues --vhost safe
/usr/bin/python3 - "$safe" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    ch.confirm_delivery()
    ch.exchange_declare("nowhere", "fanout", durable=True)
    headers = {"x-deduplication-header": "one", "ferry-tenant": "acme"}
    for queue, arguments in {
        "bounded": {"x-max-length": 1}, "unrouted": {"x-dead-letter-exchange": "nowhere"},
        "journal": {"x-single-active-consumer": True}, "timed": {}, "own-timeout": {"x-consumer-timeout": 1000},
        "payments": {}, "renders": {}, "own-unique": {"x-message-deduplication": True},
    }.items():
        ch.queue_declare(queue, durable=True, arguments=arguments)
        ch.basic_publish("", queue, "first", pika.BasicProperties(headers=headers))
    ch.basic_publish("", "bounded", "second")
    ch.basic_reject(ch.basic_get("unrouted")[0].delivery_tag, requeue=False)
END

# The keys of machine version 7, a failure from an orderly close, and a unique job with its worker's copy.
q policy set keeping '^keeping' '{"keep-rejected":true,"max-length":1}' --apply-to queues --vhost store
q policy set tenants '^tenants' '{"fair":true,"tenant-max-leased":1}' --apply-to queues --vhost store
/usr/bin/python3 - "amqp://svc.clerk:recorded-password@127.0.0.1:$((p+4))/store" <<'END' 2> clerk.log &
import pika, sys
connection = pika.BlockingConnection(pika.URLParameters(sys.argv[1]))
ch = connection.channel()
ch.confirm_delivery()
for queue in "keeping", "tenants", "expiring":
    ch.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})
for body in "pushed out", "first":
    ch.basic_publish("", "keeping", body)
ch.basic_reject(ch.basic_get("keeping")[0].delivery_tag, requeue=False)

ch.queue_declare("closed", durable=True, arguments={"x-delivery-limit": 1})
ch.basic_publish("", "closed", "poison")
with connection.channel() as worker:
    next(worker.consume("closed"))

job = pika.BasicProperties(headers={"x-deduplication-header": "one"})
ch.queue_declare("again", durable=True, arguments={"x-queue-type": "classic", "x-message-deduplication": True})
ch.basic_publish("", "again", "job", job)
ch.basic_get("again")  # held until the node ends
ch.basic_publish("", "again", "copy", job)
connection.sleep(600)
END
await '"$F" queue show vhost.store.again -o json | grep "\"published\":2"'

# This consumer is attached when the node ends, so the next leader awaits it.
q queue create awaiting --exclusive --max-ready 1
"$F" consume awaiting --follow > /dev/null 2>&1 &
await '"$F" queue show awaiting -o json | grep "\"consumers\":1"'

# A binding, an alternate exchange and a dead-letter exchange, whose owner the management API has removed.
manage() { curl -fsS -u "ops:$token" -X "$1" "127.0.0.1:$((p+3))/api/$2" -H 'Content-Type: application/json' -d "${3-}"; }
manage PUT users/setup '{"password":"recorded-password","tags":""}'
manage PUT permissions/safe/setup '{"configure":".*","write":".*","read":".*"}'
/usr/bin/python3 - "amqp://setup:recorded-password@127.0.0.1:$((p+4))/safe" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    ch.exchange_declare("back", "fanout", durable=True)
    ch.exchange_declare("front", durable=True, arguments={"alternate-exchange": "back"})
    ch.queue_declare("kept-from", durable=True, arguments={"x-dead-letter-exchange": "front"})
    ch.queue_declare("kept-to", durable=True)
    ch.queue_bind("kept-to", "back")
END
manage DELETE users/setup

q queue create parked
q queue create imports --dead-letter-to parked --min-age 1h
q publish imports 'import 1'
q consume imports --count 1 --idle 1m --reject 'no such file'
await '"$F" queue show parked -o json | grep "\"ready\":1"'

q queue create large
yes large | head -c 1200000 | q publish large

q queue create rebuilds --unique --dlq-ttl 8000h
q publish rebuilds --dedup-id page-7 'rebuild 7'
q queue create reports
q cron add yearly --at '0 3 1 1 *' --zone Europe/Berlin --to reports sales
q cron pause yearly
q topic create ticks # without subscriptions, so that a due time changes no queue
q cron add leap --at '0 3 29 2 *' --to ticks tick

q shard create billing --replicas 1
q queue create billing.in
seq -f 'bill %g' 3 | q publish billing.in --lines
curl -fsS -X POST -H "Authorization: Bearer $token" "127.0.0.1:$((p+3))/v1/queues/billing.in/take?lease_ms=86400000" > taken.json
q queue create clicks --durability memory
q publish clicks click

# Topics of SNS. One has changed its tags, and its subscription has changed its filter.
eval "$("$F" user aws-keys)"
signed() { curl -fsS 127.0.0.1:$((p+3)) --aws-sigv4 "aws:amz:us-east-1:$1" -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "${@:2}"; }
sqs() { signed sqs -H 'Content-Type: application/x-amz-json-1.0' -H "X-Amz-Target: AmazonSQS.$1" -d "$2"; }
sns() {
	local fields=(-d "Action=$1&Version=2010-03-31")
	for field in "${@:2}"; do fields+=(--data-urlencode "$field"); done
	signed sns "${fields[@]}"
}
arn=arn:aws:sns:us-east-1:123456789012
subscribe() { # TOPIC QUEUE QUEUE_ATTRIBUTES [FIELD]...
	sqs CreateQueue '{"QueueName":"'$2'","Attributes":{'$3'}}' > /dev/null
	q queue update $2 --ttl 87000h
	sns Subscribe TopicArn=$arn:$1 Protocol=sqs Endpoint=${arn/sns/sqs}:$2 "${@:4}"
}
raw=(Attributes.entry.1.key=RawMessageDelivery Attributes.entry.1.value=true)
{
	sns CreateTopic Name=news Tags.member.1.Key=draft Tags.member.1.Value=yes
	sns TagResource ResourceArn=$arn:news Tags.member.1.Key=team Tags.member.1.Value=shop
	sns UntagResource ResourceArn=$arn:news TagKeys.member.1=draft
	sns SetTopicAttributes TopicArn=$arn:news AttributeName=DisplayName AttributeValue=Newsletter
	subscribe news news-all ''
	subscribe news news-large '' "${raw[@]}" Attributes.entry.2.key=FilterPolicyScope Attributes.entry.2.value=MessageBody \
		Attributes.entry.3.key=FilterPolicy 'Attributes.entry.3.value={"total":[{"numeric":[">",100]}]}'
	paid=$(subscribe news news-paid '' "${raw[@]}" Attributes.entry.2.key=FilterPolicy 'Attributes.entry.2.value={"kind":["sent"]}' | grep -o "$arn[^<]*")
	sns SetSubscriptionAttributes SubscriptionArn=$paid AttributeName=FilterPolicy 'AttributeValue={"kind":["paid"]}'
	kind=MessageAttributes.entry.1
	for news in paid:7 sent:700; do
		sns Publish TopicArn=$arn:news 'Message={"total":'${news#*:}'}' $kind.Name=kind $kind.Value.DataType=String $kind.Value.StringValue=${news%:*}
	done

	sns CreateTopic Name=steps.fifo Attributes.entry.1.key=FifoTopic Attributes.entry.1.value=true \
		Attributes.entry.2.key=ContentBasedDeduplication Attributes.entry.2.value=true
	subscribe steps.fifo steps-all.fifo '"FifoQueue":"true"' "${raw[@]}"
	for n in 1 1 2; do sns Publish TopicArn=$arn:steps.fifo "Message=step $n" MessageGroupId=g; done
} > /dev/null

# Messages 501 to 9,000 wait in files, of which the first is partly dead.
for from in 1 3001 6001; do
	seq -f 'message %04g' $from $((from+2999)) | q publish backlog --lines
	sleep 3
done
await "ls $store/group-0/bodies | grep -i index"

# Dispatch quotas, an orderly close that is no failure, and more tenants than a fair queue has turns.
q queue create metered --dispatch-rate 12/m
q policy set hourly '^hourly' '{"dispatch-rate":"1/h"}' --apply-to queues --vhost store
q policy set abandoned '^abandoned' '{"failure-limit":1}' --apply-to queues --vhost store
q policy set crowded '^crowded' '{"fair":true}' --apply-to queues --vhost store
/usr/bin/python3 - "amqp://svc.clerk:recorded-password@127.0.0.1:$((p+4))/store" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    for queue in "hourly", "abandoned", "crowded":
        ch.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})
    ch.basic_publish("", "abandoned", "healthy")
    with connection.channel() as worker:
        next(worker.consume("abandoned"))
    for tenant in map(str, [*range(1, 10003), 1]):
        ch.basic_publish("", "crowded", tenant, pika.BasicProperties(headers={"ferry-tenant": tenant}))
END
await '"$F" queue show vhost.store.crowded -o json | grep "\"ready\":10003"'

# Poison that goes to the back under a failure limit, and a message that is left in the second queue of a channel.
/usr/bin/python3 - "amqp://svc.clerk:recorded-password@127.0.0.1:$((p+4))/store" <<'END'
import pika, sys
with pika.BlockingConnection(pika.URLParameters(sys.argv[1])) as connection:
    ch = connection.channel()
    ch.confirm_delivery()
    ch.queue_declare("abandoned-often", durable=True, arguments={"x-queue-type": "classic"})
    for body in "poison", "healthy":
        ch.basic_publish("", "abandoned-often", body)
    for _ in range(10):
        with connection.channel() as worker:
            worker.basic_qos(prefetch_count=1)
            assert next(worker.consume("abandoned-often"))[2] == b"poison"

    with connection.channel() as worker:
        tags = []
        for queue in "finished", "left":
            ch.queue_declare(queue, durable=True, arguments={"x-delivery-limit": 0})
            ch.basic_publish("", queue, queue)
            worker.basic_consume(queue, lambda _, method, *rest: tags.append(method.delivery_tag))
        while len(tags) < 2:
            connection.sleep(0.1)
        worker.basic_ack(tags[0])
END

# Enough dead letters for packed pages.
q queue create packed
seq 3000 | q publish packed --lines
q consume packed --count 1500 --idle 1m --reject 'no such order'
q consume packed --count 1500 --idle 1m --reject 'no such customer'

# A history that the full budget has shortened. This comes late, because its large snapshots delay further ones.
trace=$(echo 'OrderError'; yes $'\tat handler' | head -79; echo 'KeyError: 7')
q queue create broken --retry immediate --failure-limit 16
seq 1100 | q publish broken --lines
q consume broken --count 17600 --idle 1m --nack "$trace"
seq 100 | q publish broken --lines # these fill the room that the last shortened history has left
q consume broken --count 100 --idle 1m --reject "$trace"
q publish broken shortened
q consume broken --count 3 --idle 1m --prefetch 1 --nack "$trace"
"$F" message browse broken -o json | grep -q …
q queue purge broken.dlq

# A receive that has been repeated. That is possible for five minutes, so it comes late.
repeated='"QueueUrl":"http://127.0.0.1/000000000000/repeated.fifo"'
{
	sqs CreateQueue '{"QueueName":"repeated.fifo","Attributes":{"FifoQueue":"true","VisibilityTimeout":"43200"}}'
	q queue update repeated.fifo --ttl 87000h
	for n in 1 2; do sqs SendMessage '{'"$repeated"',"MessageBody":"job '$n'","MessageGroupId":"g'$n'","MessageDeduplicationId":"d'$n'"}'; done
	for _ in 1 2; do sqs ReceiveMessage '{'"$repeated"',"ReceiveRequestAttemptId":"attempt-1"}'; done
} > /dev/null

q consume backlog --count 500 --idle 1m
q publish work 'last one'
"$F" consume audit --ack=false --follow --lease 1h > held.txt & # holds its leases when it is killed
await '[ -s held.txt ]'
kill -KILL $!
await '"$F" breaker show vhost.safe.probing -o json | grep half.open'

for what in queue topic user exchange cron; do "$F" $what list -o json > "$out/$store-${what}s.json"; done
"$F" exchange bindings -o json > "$out/$store-bindings.json"
"$F" export | awk '/^[a-z]/ {wanted = /^(vhosts|policies):/} wanted' > "$out/$store-export.yml"

# The leader finishes an interrupted change of policies after 2 to 4 s. The backup and the node's end must come sooner.
interrupt_policy() {
	q policy set expiring '^expiring' '{"message-ttl":60000}' --apply-to queues --vhost store
	sleep 10 # until the leader has marked that change as finished
	"$interrupt" "$FERRY_URL" ops.cred expiring
}
interrupt_policy
if [ "$store" = wal ]; then
	q backup create wal.ferry
	gzip -9n < wal.ferry > "$out/wal.ferry.gz"
	interrupt_policy
	kill -TERM $node
else
	kill -KILL $node
fi
wait $node || true
tar --owner 0 --group 0 --sparse --exclude reserve -czf "$out/$store.tar.gz" "$store" ops.cred billing.cred app.cred taken.json received.json
