# Prometheus alerts for FerryMQ. docs/operations/monitoring.md says what to do at each.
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

      # For a cluster without shards, and for the shard main. Every node exports ferry_shard_info for all shards.
      - alert: FerryNoLeader
        expr: |
          sum by (job, group) (ferry_cluster_leader{group="0"} or 0 * ferry_shard_info{group="0"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: nothing is published or delivered, except in other shards than main"

      # Followers export this too, because a leader with a wrong MTU may not be scraped.
      - alert: FerryNotCommitting
        expr: max by (job, group) (ferry_cluster_not_committing) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} commits nothing in group {{ $labels.group }}: check the MTU, or stop the leader if all other nodes run"

      # It also fires if all nodes of the shard are down, and so export nothing.
      - alert: FerryShardNoLeader
        expr: group by (job, group, shard) (ferry_shard_info{group!="0"}) unless on (job, group) ferry_cluster_leader == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "shard {{ $labels.shard }} of {{ $labels.job }} has no leader: its queues take and deliver nothing"

      - alert: FerryNodeDown
        expr: ferry:node_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      # A cluster of one node, or a shard with one replica, never tolerates a failure. The second line is
      # for nodes up to 0.3.0, which lack ferry_cluster_voters.
      - alert: FerryNoFailureTolerated
        expr: |
          max by (job, group) (ferry_cluster_failure_tolerance and on (job, instance, group) ferry_cluster_leader == 1) == 0
          and on (job, group) count by (job, group) (last_over_time(ferry_cluster_term[1h])) > 1
          unless on (job, group) (ferry_cluster_voters == 1 and on (job, instance, group) ferry_cluster_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ if ne $labels.group \"0\" }}the shard with group {{ $labels.group }} of {{ end }}{{ $labels.job }} stops if one more node fails"

      - alert: FerryPublishesRefused
        expr: max by (job, group, alarm) (ferry_broker_alarm and on (job, instance, group) ferry_cluster_leader == 1) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ if ne $labels.group \"0\" }}the shard with group {{ $labels.group }} of {{ end }}{{ $labels.job }} refuses publishes, alarm: {{ $labels.alarm }}"

      - alert: FerryReplicaPaused
        expr: max by (job, instance, group) (ferry_cluster_replica_paused) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its replica of group {{ $labels.group }}"

      - alert: FerryNodeImpaired
        expr: max by (job, instance, warning) (ferry_broker_warning) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} should not lead, warning: {{ $labels.warning }}"

      # Raise the threshold for hard disks, or for nodes in distant regions.
      - alert: FerrySlowCommits
        expr: histogram_quantile(0.5, sum by (job, instance, le) (rate(ferry_broker_commit_seconds_bucket[5m]))) > 0.04
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a commit at {{ $labels.instance }} takes {{ $value | humanizeDuration }}, which delays confirms and deliveries"

      - alert: FerryLimitNear
        expr: max by (job, instance, limit) (ferry_node_limit_used / ferry_node_limit) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}, at which it refuses clients"

      - alert: FerryClientsClosed
        expr: sum by (job, instance, pool) (increase(ferry_budget_evictions_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes connections for lack of memory, pool: {{ $labels.pool }}"

      - alert: FerryPublishersDisplaced
        expr: sum by (job, instance) (increase(ferry_amqp_displaced_connections_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes blocked AMQP publishers, which lose their unconfirmed messages"

      - alert: FerryDiskFullSoon
        expr: |
          predict_linear(ferry_broker_disk_free_bytes[1h], 4 * 3600) < ferry_broker_disk_low_bytes
          and ferry_broker_disk_free_bytes < 4 * ferry_broker_disk_low_bytes
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches --disk-low within 4 hours"

      # Publishes are refused at three quarters of the limit.
      - alert: FerryMemoryFullSoon
        expr: |
          predict_linear(ferry_server_memory_live_bytes[1h], 4 * 3600) > 0.75 * (ferry_server_memory_limit_bytes > 0)
          and ferry_server_memory_live_bytes > 0.4 * ferry_server_memory_limit_bytes
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes within 4 hours, because of --memory-limit"

      - alert: FerryWrongClock
        expr: abs(ferry_cluster_clock_skew_seconds) > 2 or ferry_cluster_clock_ahead_seconds > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a clock that is wrong by {{ $value | humanizeDuration }}"

      - alert: FerryNodeOpen
        expr: max by (job, instance) (ferry_node_warning{kind="open"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "every client that reaches {{ $labels.instance }} is an administrator"

      - alert: FerryCertificateExpires
        expr: ceil(ferry_server_certificate_days_left) <= 30 > 7
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within {{ $value }} days"

      - alert: FerryCertificateExpires
        expr: ceil(ferry_server_certificate_days_left) <= 7
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within {{ $value }} days"

      - alert: FerryTokenExpires
        expr: ceil(min by (job) (ferry_server_token_days_left)) > 7
        labels: {severity: warning}
        annotations:
          summary: "a user's token expires within {{ $value }} days"

      - alert: FerryTokenExpires
        expr: ceil(min by (job) (ferry_server_token_days_left)) <= 7
        labels: {severity: critical}
        annotations:
          summary: "a user's token {{ if gt $value 0.0 }}expires within {{ $value }} days{{ else }}has expired{{ end }}"

      - alert: FerryReloadFailed
        expr: max by (job, instance) (ferry_node_warning{kind="reload_failed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed certificates or keys"

      - alert: FerryOutdatedMajority
        expr: max by (job, instance) (max_over_time(ferry_node_warning{kind="outdated_majority"}[1m])) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks confirmed messages, and a node that has them has stopped"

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

      - alert: FerryFilesDamaged
        expr: ferry_cluster_body_files_damaged > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged messages that it cannot get from another node"

      # For a backup each day. Only the node that has served a backup knows of it, so the rule remembers
      # nodes that are down or were replaced.
      - alert: FerryBackupOld
        expr: time() - max by (job) (last_over_time(ferry_server_last_backup_timestamp_seconds[7d])) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"

      # The second half finds a counter that did not exist an hour ago.
      - alert: FerryReplicasDiffer
        expr: |
          sum by (job, group, node) (
            ferry_cluster_digest_mismatches_total - (ferry_cluster_digest_mismatches_total offset 1h or ferry_cluster_digest_mismatches_total * 0)
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} has other data than the leader"

  - name: ferry-queues
    rules:
      - alert: FerryNoConsumer
        expr: |
          sum by (job, group, queue) (ferry_queue_messages_ready{queue!~".+[.]dlq"}) > 0
          and sum by (job, group, queue) (ferry_queue_consumers) == 0
          unless sum by (job, group, queue) (ferry_queue_polled) > 0
          unless on (job, group, queue) ferry_queue_forwarded_letters >= ferry_queue_messages_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has {{ $value }} messages and no consumer"

      - alert: FerryOldMessages
        expr: |
          max by (job, group, queue) (ferry_queue_oldest_message_age_seconds{queue!~".+[.]dlq"}) > 600
          unless on (job, group, queue) ferry_queue_forwarded_letters >= ferry_queue_messages_ready
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the oldest message of {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"

      - alert: FerryMessageHeldLong
        expr: max by (job, group, queue) (ferry_queue_oldest_lease_age_seconds) > 3600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a consumer of {{ $labels.queue }} has held a message for {{ $value | humanizeDuration }}"

      - alert: FerryMessagesExpire
        expr: sum by (job, group, queue) (increase(ferry_queue_expired_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "messages of {{ $labels.queue }} expire before they are handled"

      - alert: FerryMessagesDropped
        expr: sum by (job, group, queue) (increase(ferry_queue_dropped_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is full and drops messages"

      # It goes by the time of the last drop. The increase of a counter would miss a drop before the first
      # scrape of a new leader, as in a recovery.
      - alert: FerryMessagesLost
        expr: time() - max by (job, group, reason) (last_over_time(ferry_broker_last_drop_timestamp_seconds{asked="false"}[5m])) < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has dropped confirmed messages that no setting asked it to drop, reason: {{ $labels.reason }}"

      - alert: FerryDeadLetters
        expr: sum by (job, group, queue) (ferry_queue_messages{queue=~".+[.]dlq"} or ferry_queue_forwarded_letters) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} dead letters in {{ $labels.queue }}"

      # The metric lasts up to a minute after the last publish that had to wait.
      - alert: FerryQueueHeld
        expr: max by (job, group, queue) (ferry_queue_held) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.queue }} is too large, so its publishers wait: `ferry explain` prints the remedies"

      - alert: FerryRequeueLoop
        expr: max by (job, group, queue) (ferry_queue_requeue_loop) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has a requeue loop: `ferry explain` prints the command that ends it"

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

      # The other consumers do the work, so nothing else shows this. Without acks it is an outage.
      - alert: FerryConsumersFailing
        expr: |
          max by (job, group, queue) (ferry_queue_consumers_failing) > 0
          and on (job, group, queue) increase(ferry_queue_acked_messages_total[5m]) > 0
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the consumers of {{ $labels.queue }} keep failing, and get only probes"

      # The second line is for nodes up to 0.3.0, which lack ferry_queue_limit.
      - alert: FerryQueueNearlyFull
        expr: |
          max by (job, group, queue) (
            ferry_queue_limit_used / clamp_min(ferry_queue_limit, 1) > 0.8
            or ferry_queue_messages / ferry_queue_limit_messages > 0.8 or ferry_queue_bytes / ferry_queue_limit_bytes > 0.8
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is at {{ $value | humanizePercentage }} of its limit"

      - alert: FerrySubscriptionMisses
        expr: sum by (job, group, queue) (increase(ferry_queue_missed_messages_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} misses messages of its topic"

      - alert: FerrySchedulesFail
        expr: max by (job, group, state) (ferry_broker_schedules{state=~"stopped|refused"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "schedules that are {{ $labels.state }}: {{ $value }}"
