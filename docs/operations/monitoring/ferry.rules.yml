# Prometheus alerts for FerryMQ. The description of each says what to do.
#
# The rules expect one scrape job for each cluster, with all of its nodes. Nothing else has to be
# changed, except the thresholds that do not suit your queues.
#
# severity: critical means that messages are refused, delayed or at risk now, or soon.
groups:
  - name: ferry-cluster
    rules:
      # Like up, for the targets that are FerryMQ nodes. A node that is down exports nothing by which it
      # could be recognized, so this rule remembers it for as long as it is a target.
      - record: ferry:node_up
        expr: up{job="ferry"} or (up and on (job, instance) (ferry_build_info or last_over_time(ferry:node_up[1d])))

      # It also fires for a day if all nodes stop being targets, as with service discovery.
      - alert: FerryClusterDown
        expr: group by (job) (last_over_time(ferry:node_up[1d])) unless on (job) ferry:node_up == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no node of {{ $labels.job }} answers"
          description: "If a process has ended, its log and exit code say why. Start it again with its data directory. If it runs, check the token of Prometheus and the network. See docs/operations/monitoring.md#a-node-does-not-answer"

      # For a cluster without shards, and for the shard main. Every node exports ferry_shard_info for all shards.
      - alert: FerryNoLeader
        expr: |
          sum by (job, group) (ferry_cluster_leader{group="0"} or 0 * ferry_shard_info{group="0"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: nothing is published or delivered, except in other shards than main"
          description: "Start the missing nodes, or fix the network. If their data is gone, see docs/operations/recovery.md"

      # Followers export this too, because a leader with a wrong MTU may not be scraped.
      - alert: FerryNotCommitting
        expr: max by (job, group) (ferry_cluster_not_committing) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} commits nothing in group {{ $labels.group }}: check the MTU, or stop the leader if all other nodes run"
          description: "A leader has committed nothing for 30 s, although entries wait. Look for a wrong MTU, unless `ferry cluster status` names another cause. See docs/operations/clustering.md#a-wrong-mtu"

      # It also fires if all nodes of the shard are down, and so export nothing.
      - alert: FerryShardNoLeader
        expr: group by (job, group, shard) (ferry_shard_info{group!="0"}) unless on (job, group) ferry_cluster_leader == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "shard {{ $labels.shard }} of {{ $labels.job }} has no leader: its queues take and deliver nothing"
          description: "Start the nodes that `ferry cluster status` names, or fix the network. A memory shard returns by itself when its nodes run. If their data is gone, see docs/operations/recovery.md#recover-a-shard"

      - alert: FerryNodeDown
        expr: ferry:node_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "If a process has ended, its log and exit code say why. Start it again with its data directory. If it runs, check the token of Prometheus and the network. See docs/operations/monitoring.md#a-node-does-not-answer"

      # A cluster of one node, or a shard with one replica, never tolerates a failure.
      - alert: FerryNoFailureTolerated
        expr: |
          max by (job, group) (ferry_cluster_failure_tolerance and on (job, instance, group) ferry_cluster_leader == 1) == 0
          unless on (job, group) (ferry_cluster_voters == 1 and on (job, instance, group) ferry_cluster_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ if ne $labels.group \"0\" }}the shard with group {{ $labels.group }} of {{ end }}{{ $labels.job }} stops if one more node fails"
          description: "One more failed node would stop a shard. Bring the missing node back, or replace it. See docs/operations/clustering.md#replace-move-and-remove-nodes"

      - alert: FerryPublishesRefused
        expr: max by (job, group, alarm) (ferry_broker_alarm and on (job, instance, group) ferry_cluster_leader == 1) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ if ne $labels.group \"0\" }}the shard with group {{ $labels.group }} of {{ end }}{{ $labels.job }} refuses publishes, alarm: {{ $labels.alarm }}"
          description: "The leader has an alarm, and `ferry cluster status` shows its remedies. Let consumers drain the queues, or add memory or disk space. `ferry queue purge` helps too, but deletes messages permanently. See docs/operations/monitoring.md#alarms"

      - alert: FerryReplicaPaused
        expr: max by (job, instance, group) (ferry_cluster_replica_paused) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its replica of group {{ $labels.group }}"
          description: "A follower's disk is full. New messages have one copy less. Let consumers drain the queues, or add disk space. See docs/operations/storage.md#a-full-disk"

      - alert: FerryNodeImpaired
        expr: max by (job, instance, warning) (ferry_broker_warning) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} should not lead, warning: {{ $labels.warning }}"
          description: "The node has a slow disk, or few open files left. Check the disk, or raise `ulimit -n`. See docs/reference/server.md#warnings"

      # Raise the threshold for hard disks, or for nodes in distant regions.
      - alert: FerrySlowCommits
        expr: histogram_quantile(0.5, sum by (job, instance, le) (rate(ferry_broker_commit_seconds_bucket[5m]))) > 0.04
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a commit at {{ $labels.instance }} takes {{ $value | humanizeDuration }}, which delays confirms and deliveries"
          description: "The median commit of a leader has taken over 40 ms for 10 minutes. Compare `ferry_cluster_log_write_seconds` of the nodes. If the disks are fast, check the CPU and the network."

      - alert: FerryLimitNear
        expr: max by (job, instance, limit) (ferry_node_limit_used / ferry_node_limit) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}, at which it refuses clients"
          description: "`ferry cluster status` shows the figures and the remedy. The node's log names who uses the limit. See docs/operations/monitoring.md#limits-that-refuse-clients"

      - alert: FerryClientsClosed
        expr: sum by (job, instance, pool) (increase(ferry_budget_evictions_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes connections for lack of memory, pool: {{ $labels.pool }}"
          description: "The node closed slow clients in the last 10 minutes. The log names them. Lower their prefetch, or raise `--memory-limit`. See docs/operations/storage.md#slow-consumers"

      - alert: FerryPublishersDisplaced
        expr: sum by (job, instance) (increase(ferry_amqp_displaced_connections_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes blocked AMQP publishers, which lose their unconfirmed messages"
          description: "The node closed blocked AMQP publishers in the last 10 minutes. Their unconfirmed messages are lost. End the alarm, or raise the rate limit. Use publisher confirms. See docs/reference/server.md#blocked-publishers"

      - alert: FerryDiskFullSoon
        expr: |
          predict_linear(ferry_broker_disk_free_bytes[1h], 4 * 3600) < ferry_broker_disk_low_bytes
          and ferry_broker_disk_free_bytes < 4 * ferry_broker_disk_low_bytes
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches --disk-low within 4 hours"
          description: "At the rate of the last hour, the disk alarm comes within 4 hours. Find the growing queue in the dashboard. Add consumers or disk space. A queue that ends in .dlq has dead letters: see docs/guides/dead-letters.md"

      # Publishes are refused at three quarters of the limit.
      - alert: FerryMemoryFullSoon
        expr: |
          predict_linear(ferry_server_memory_live_bytes[1h], 4 * 3600) > 0.75 * (ferry_server_memory_limit_bytes > 0)
          and ferry_server_memory_live_bytes > 0.4 * ferry_server_memory_limit_bytes
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes within 4 hours, because of --memory-limit"
          description: "The memory alarm is near. Find the growing queue. Add consumers, or raise `--memory-limit` on all nodes. A queue that ends in .dlq has dead letters: see docs/guides/dead-letters.md"

      - alert: FerryWrongClock
        expr: abs(ferry_cluster_clock_skew_seconds) > 2 or ferry_cluster_clock_ahead_seconds > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a clock that is wrong by {{ $value | humanizeDuration }}"
          description: "The leader's clock is more than 2 s off the others. Fixed delivery times are early or late. Fix time synchronization (NTP) on that node."

      - alert: FerryNodeOpen
        expr: max by (job, instance) (ferry_node_warning{kind="open"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "every client that reaches {{ $labels.instance }} is an administrator"
          description: "Anyone can connect as an administrator, or as a node. Secure the cluster. `--without-auth` only silences this alert. See docs/operations/tls.md#secure-a-running-cluster"

      - alert: FerryCertificateExpires
        expr: ceil(ferry_server_certificate_days_left) <= 30 > 7
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within {{ $value }} days"
          description: "The node's certificate or CA expires soon. Renew it, or nothing will be able to connect. See docs/operations/tls.md#renew-certificates"

      - alert: FerryCertificateExpires
        expr: ceil(ferry_server_certificate_days_left) <= 7
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within {{ $value }} days"
          description: "The node's certificate or CA expires soon. Renew it, or nothing will be able to connect. See docs/operations/tls.md#renew-certificates"

      - alert: FerryCertificateExpires
        expr: ceil(min by (job) (ferry_server_user_certificate_days_left)) > 7
        labels: {severity: warning, holder: user}
        annotations:
          summary: "a user's certificate expires within {{ $value }} days"
          description: "A user's certificate expires soon, and its clients will be locked out. The nodes' logs name the user. See docs/operations/tls.md#renew-certificates"

      - alert: FerryCertificateExpires
        expr: ceil(min by (job) (ferry_server_user_certificate_days_left)) <= 7
        labels: {severity: critical, holder: user}
        annotations:
          summary: "a user's certificate {{ if gt $value 0.0 }}expires within {{ $value }} days{{ else }}has expired{{ end }}"
          description: "A user's certificate expires soon, and its clients will be locked out. The nodes' logs name the user. See docs/operations/tls.md#renew-certificates"

      - alert: FerryTokenExpires
        expr: ceil(min by (job) (ferry_server_token_days_left)) > 7
        labels: {severity: warning}
        annotations:
          summary: "a user's token expires within {{ $value }} days"
          description: "A token expires soon, or has expired. `ferry user list` names the user. Rotate the token. See docs/operations/access.md#tokens"

      - alert: FerryTokenExpires
        expr: ceil(min by (job) (ferry_server_token_days_left)) <= 7
        labels: {severity: critical}
        annotations:
          summary: "a user's token {{ if gt $value 0.0 }}expires within {{ $value }} days{{ else }}has expired{{ end }}"
          description: "A token expires soon, or has expired. `ferry user list` names the user. Rotate the token. See docs/operations/access.md#tokens"

      - alert: FerryReloadFailed
        expr: max by (job, instance) (ferry_node_warning{kind="reload_failed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed certificates or keys"
          description: "A changed certificate or key is invalid. The node would not start again. Correct the file that `ferry cluster status` names."

      - alert: FerryOutdatedMajority
        expr: max by (job, instance) (max_over_time(ferry_node_warning{kind="outdated_majority"}[1m])) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks confirmed messages, and a node that has them has stopped"
          description: "Most nodes were started with old copies of their data. Stop those nodes at once, and keep all data directories. See docs/operations/recovery.md#outdated-directories"

      # For all warnings without an alert of their own.
      - alert: FerryNodeWarning
        expr: |
          max by (job, instance, kind) (
            ferry_node_warning{kind!~"open|certificate_expires|token_expires|reload_failed|near_limit|outdated_majority"}
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the warning {{ $labels.kind }}"
          description: "`ferry cluster status` has the remedy. See docs/reference/server.md#warnings"

      - alert: FerryFilesDamaged
        expr: ferry_cluster_body_files_damaged > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged messages that it cannot get from another node"
          description: "A corrupt file could not be repaired for 5 minutes. Start the nodes that are down, and check the disk. See docs/operations/recovery.md#damage"

      # For a backup each day. Only the node that has served a backup knows of it, so the rule remembers
      # nodes that are down or were replaced.
      - alert: FerryBackupOld
        expr: time() - max by (job) (last_over_time(ferry_server_last_backup_timestamp_seconds[7d])) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: "The cluster has had a backup, but none for 26 hours. Find out why the job fails, and make a backup. See docs/operations/backup.md#watch-the-age-of-your-backups"

      # The second half finds a counter that did not exist an hour ago.
      - alert: FerryReplicasDiffer
        expr: |
          sum by (job, group, node) (
            ferry_cluster_digest_mismatches_total - (ferry_cluster_digest_mismatches_total offset 1h or ferry_cluster_digest_mismatches_total * 0)
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} has other data than the leader"
          description: "The cause is a bug or faulty memory. If only one node differs, it rebuilds itself. If all followers differ, the leader is damaged. If the alert continues, see docs/operations/monitoring.md#replicas-differ"

  - name: ferry-queues
    rules:
      - alert: FerryNoConsumer
        expr: |
          sum by (job, group, queue) (ferry_queue_messages_ready{queue!~".+[.]dlq"}) > 0
          and sum by (job, group, queue) (ferry_queue_consumers) == 0
          unless sum by (job, group, queue) (ferry_queue_polled) > 0
          unless on (job, group, queue) ferry_queue_forwarded_letters >= ferry_queue_messages_ready
          unless on (job, group, queue) ferry_queue_delaying
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has {{ $value }} messages and no consumer"
          description: "Messages have been ready for 5 minutes, and no client consumes or polls. Start the workers. `ferry message browse QUEUE` shows the messages, and leaves them there. A delay queue needs no consumer: one would run its jobs early."

      - alert: FerryOldMessages
        expr: |
          max by (job, group, queue) (ferry_queue_oldest_message_age_seconds{queue!~".+[.]dlq"}) > 600
          unless on (job, group, queue) ferry_queue_forwarded_letters >= ferry_queue_messages_ready
          unless on (job, group, queue) ferry_queue_delaying
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the oldest message of {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"
          description: "Consumers lag: a message has been due for more than 10 minutes. Add consumers. `ferry design` calculates how many you need. A delay queue needs no consumer: one would run its jobs early."

      - alert: FerryMessageHeldLong
        expr: max by (job, group, queue) (ferry_queue_oldest_lease_age_seconds) > 3600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a consumer of {{ $labels.queue }} has leased a message for {{ $value | humanizeDuration }}"
          description: "A consumer has left a message unacked for more than an hour. A Celery task counts from its ETA. `ferry consumer list QUEUE` names the consumer. If it hangs, restart it, and its messages are delivered again."

      # The increase outlasts a queue's metrics, as during an election or after a deletion. So the rule remembers
      # a delay queue for as long, unless the present metrics show that it is none.
      - alert: FerryMessagesExpire
        expr: |
          sum by (job, group, queue) (increase(ferry_queue_expired_messages_total[10m])) > 0
          unless on (job, group, queue) (
            last_over_time(ferry_queue_delaying[10m])
            unless on (job, group, queue) (ferry_queue_expired_messages_total unless ferry_queue_delaying)
            unless on (job, group, queue) ( # its expired messages reach no queue
              increase(ferry_queue_drops_total{reason=~"no_route|circle|stopped"}[10m]) > 0
              or (
                ferry_queue_drops_total{reason=~"no_route|circle|stopped"}
                unless on (job, group, queue, reason) last_over_time(ferry_queue_drops_total[10m] offset 10m)
              )
            )
          )
        labels: {severity: warning}
        annotations:
          summary: "messages of {{ $labels.queue }} expire before they are handled"
          description: "Messages or requests reached their TTL. They are lost, unless the queue dead-letters them. Add consumers, or give new messages more time. For a delay queue, repair the bindings of its dead-letter exchange instead."

      - alert: FerryMessagesDropped
        expr: sum by (job, group, queue) (increase(ferry_queue_dropped_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is full and drops messages"
          description: "The queue is full, and drops messages. Add consumers, or raise the limit with `ferry queue update`. `ferry queue show QUEUE` says whether dropped messages become dead letters."

      # It goes by the time of the last drop. The increase of a counter would miss a drop before the first
      # scrape of a new leader, as in a recovery.
      - alert: FerryMessagesLost
        expr: time() - max by (job, group, reason) (last_over_time(ferry_broker_last_drop_timestamp_seconds{asked="false"}[5m])) < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has dropped confirmed messages that no setting asked it to drop, reason: {{ $labels.reason }}"
          description: "In the last hour, messages were dropped although no setting asked for it. The console and the leader's log name the queue or exchange. See docs/reference/drops.md"

      - alert: FerryDeadLetters
        expr: sum by (job, group, queue) (ferry_queue_messages{queue=~".+[.]dlq"} or ferry_queue_forwarded_letters) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} dead letters in {{ $labels.queue }}"
          description: "Messages failed too often, were rejected or expired. `ferry dlq list` shows the errors. Fix the cause, and redrive them. If they pile up, they stop the publishers of their queue. See docs/guides/dead-letters.md"

      # The metric lasts up to a minute after the last publish that had to wait.
      - alert: FerryQueueHeld
        expr: max by (job, group, queue) (ferry_queue_held) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.queue }} is held or slowed for lack of memory or disk space: `ferry explain` prints the remedies"
          description: "The queue is too large for the free disk space or memory, so its publishers wait. Or failed, unacked and dead messages fill the memory, so it is paced or its length limit waits. `ferry explain QUEUE` says which, and prints the commands that free it. See docs/guides/backpressure.md#held-queues"

      - alert: FerryRequeueLoop
        expr: max by (job, group, queue) (ferry_queue_requeue_loop) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has a requeue loop: `ferry explain` prints the command that ends it"
          description: "For 2 minutes, messages have kept returning without backoff. Run the command that `ferry explain QUEUE` prints. For AMQP queues it is usually one `ferry policy set`. See docs/guides/retries.md#requeue-loops"

      # The metric is 1 for open and half open, which alternate during an outage. A breaker also stays half open
      # while its queue is idle, so messages must wait, or have been tried lately.
      - alert: FerryBreakerOpen
        expr: |
          max by (job, group, queue) (ferry_queue_breaker_open) == 1
          and on (job, group, queue) (ferry_queue_messages_ready > 0 or increase(ferry_queue_delivered_messages_total[10m]) > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is not delivered, because its handlers keep failing"
          description: "The circuit breaker of a queue is open or half open, and messages are ready or were tried in the last ten minutes. `ferry explain QUEUE` has the last error. Fix what the handlers need. Deliveries resume with the first acked probe, or with `ferry breaker close QUEUE`."

      # The other consumers do the work, so nothing else shows this. Without acks it is an outage.
      - alert: FerryConsumersFailing
        expr: |
          max by (job, group, queue) (ferry_queue_consumers_failing) > 0
          and on (job, group, queue) increase(ferry_queue_acked_messages_total[5m]) > 0
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the consumers of {{ $labels.queue }} keep failing, and get only probes"
          description: "For six minutes, some consumers of a queue have failed every message and get only probes, while others succeed. `ferry consumer list QUEUE` shows which ones. Repair or stop them."

      - alert: FerryQueueNearlyFull
        expr: max by (job, group, queue) (ferry_queue_limit_used / clamp_min(ferry_queue_limit, 1)) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is at {{ $value | humanizePercentage }} of its limit"
          description: "The queue is at 80 % of a limit, such as `--max-messages` or `x-max-length`. Add consumers, or raise the limit with `ferry queue update`."

      - alert: FerrySubscriptionMisses
        expr: sum by (job, group, queue) (increase(ferry_queue_missed_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} misses messages of its topic"
          description: "A full subscription misses messages of its topic. Add consumers, or raise the limit with `ferry queue update`. With `--required`, the publish is refused instead."

      - alert: FerrySchedulesFail
        expr: max by (job, group, state) (ferry_broker_schedules{state=~"stopped|refused"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "schedules that are {{ $labels.state }}: {{ $value }}"
          description: "For 5 minutes, schedules have lacked a permission or met a full queue. `ferry cron list` names them, with the reason. See docs/guides/schedules.md"
