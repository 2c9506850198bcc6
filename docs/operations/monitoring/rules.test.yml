# Tests of ferry.rules.yml: promtool test rules rules.test.yml
rule_files: [ferry.rules.yml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster of three nodes, with work in its queues
    interval: 15s
    input_series: &healthy
      - {series: 'up{job="ferry",instance="n1"}', values: '1x960'}
      - {series: 'up{job="ferry",instance="n2"}', values: '1x960'}
      - {series: 'up{job="ferry",instance="n3"}', values: '1x960'}
      - {series: 'up{job="other",instance="db"}', values: '0x960'}
      - {series: 'ferry_build_info{job="ferry",instance="n1",version="v1"}', values: '1x960'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n1",group="0"}', values: '7x960'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n2",group="0"}', values: '7x960'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n3",group="0"}', values: '7x960'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n1",group="0"}', values: '1x960'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n2",group="0"}', values: '0x960'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n3",group="0"}', values: '0x960'}
      - {series: 'ferry_cluster_failure_tolerance{job="ferry",instance="n1",group="0"}', values: '1x960'}
      - {series: 'ferry_cluster_failure_tolerance{job="ferry",instance="n2",group="0"}', values: '0x960'}
      - {series: 'ferry_cluster_clock_skew_seconds{job="ferry",instance="n1",group="0"}', values: '0.1x960'}
      - {series: 'ferry_cluster_clock_ahead_seconds{job="ferry",instance="n1",group="0"}', values: '0x960'}
      - {series: 'ferry_broker_alarm{job="ferry",instance="n1",group="0",alarm="disk"}', values: '0x960'}
      - {series: 'ferry_broker_alarm{job="ferry",instance="n2",group="0",alarm="disk"}', values: '1x960'}
      - {series: 'ferry_broker_warning{job="ferry",instance="n1",group="0",warning="slow_disk"}', values: '0x960'}
      - {series: 'ferry_broker_disk_free_bytes{job="ferry",instance="n1"}', values: '100e9-1e6x960'}
      - {series: 'ferry_broker_disk_low_bytes{job="ferry",instance="n1"}', values: '1e9x960'}
      - {series: 'ferry_server_memory_live_bytes{job="ferry",instance="n1"}', values: '1e8+1e5x960'}
      - {series: 'ferry_server_memory_limit_bytes{job="ferry",instance="n1"}', values: '1e9x960'}
      - {series: 'ferry_queue_messages{job="ferry",instance="n1",group="0",queue="orders"}', values: '500x960'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="orders"}', values: '400x960'}
      - {series: 'ferry_queue_limit{job="ferry",instance="n1",group="0",queue="orders",limit="max-messages",overflow="reject"}', values: '1000x960'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n1",group="0",queue="orders",limit="max-messages",overflow="reject"}', values: '500x960'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n1",group="0",queue="orders"}', values: '2x960'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n1",group="0",queue="orders"}', values: '3x960'}
      - {series: 'ferry_queue_breaker_open{job="ferry",instance="n1",group="0",queue="orders"}', values: '0x960'}
      - {series: 'ferry_queue_missed_messages_total{job="ferry",instance="n1",group="0",queue="orders"}', values: '12x960'}
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n1",group="0",queue="orders"}', values: '12x960'}
      - {series: 'ferry_queue_dropped_messages_total{job="ferry",instance="n1",group="0",queue="orders"}', values: '12x960'}
      - {series: 'ferry_queue_oldest_lease_age_seconds{job="ferry",instance="n1",group="0",queue="orders"}', values: '90x960'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 4h, exp_samples: [{labels: '{}', value: 0}]}

  - name: a cluster of one node tolerates no failure, and that is no news
    interval: 15s
    input_series:
      - {series: 'ferry_cluster_term{job="one",instance="n1",group="0"}', values: '1x20'}
      - {series: 'ferry_cluster_leader{job="one",instance="n1",group="0"}', values: '1x20'}
      - {series: 'ferry_cluster_voters{job="one",instance="n1",group="0"}', values: '1x20'}
      - {series: 'ferry_cluster_failure_tolerance{job="one",instance="n1",group="0"}', values: '0x20'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 4m, exp_samples: [{labels: '{}', value: 0}]}

  - name: nor does a shard with one replica that has just moved
    interval: 15s
    input_series:
      - {series: 'ferry_cluster_term{job="one",instance="n1",group="1"}', values: '1x2 stale'}
      - {series: 'ferry_cluster_term{job="one",instance="n2",group="1"}', values: '1x20'}
      - {series: 'ferry_cluster_leader{job="one",instance="n2",group="1"}', values: '1x20'}
      - {series: 'ferry_cluster_voters{job="one",instance="n2",group="1"}', values: '2x2 1x18'}
      - {series: 'ferry_cluster_failure_tolerance{job="one",instance="n2",group="1"}', values: '0x20'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 4m, exp_samples: [{labels: '{}', value: 0}]}

  - name: a follower pauses a replica, and resumes it
    interval: 15s
    input_series:
      - {series: 'ferry_cluster_replica_paused{job="ferry",instance="n3",group="1"}', values: '1x10 0x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: FerryReplicaPaused
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, instance: n3, group: "1"}, exp_annotations: {summary: "n3 has no disk space for its replica of group 1",
            description: &FerryReplicaPaused "A follower's disk is full. New messages have one copy less. Let consumers drain the queues, or add disk space. See docs/operations/storage.md#a-full-disk"}}]
      - {eval_time: 4m, alertname: FerryReplicaPaused, exp_alerts: []}

  - name: one of three nodes fails, then another
    interval: 15s
    input_series:
      - {series: 'up{job="ferry",instance="n1"}', values: '1x40'}
      - {series: 'up{job="ferry",instance="n2"}', values: '1x20 0x20'}
      - {series: 'up{job="ferry",instance="n3"}', values: '1x4 0x36'}
      - {series: 'ferry_build_info{job="ferry",instance="n2",version="v1"}', values: '1x20 stale'}
      - {series: 'ferry_build_info{job="ferry",instance="n3",version="v1"}', values: '1x4 stale'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n1",group="0"}', values: '1x40'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n2",group="0"}', values: '1x20 stale'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n1",group="0"}', values: '1x20 0x20'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n2",group="0"}', values: '0x20 stale'}
      - {series: 'ferry_cluster_failure_tolerance{job="ferry",instance="n1",group="0"}', values: '1x4 0x36'}
    alert_rule_test:
      - {eval_time: 1m, alertname: FerryNodeDown, exp_alerts: []}
      - eval_time: 4m
        alertname: FerryNodeDown
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, instance: n3}, exp_annotations: {summary: "n3 does not answer",
            description: &FerryNodeDown "If a process has ended, its log and exit code say why. Start it again with its data directory. If it runs, check the token of Prometheus and the network. See docs/operations/monitoring.md#a-node-does-not-answer"}}]
      - eval_time: 4m
        alertname: FerryNoFailureTolerated
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0"}, exp_annotations: {summary: "ferry stops if one more node fails",
            description: &FerryNoFailureTolerated "One more failed node would stop a shard. Bring the missing node back, or replace it. See docs/operations/clustering.md#replace-move-and-remove-nodes"}}]
      - {eval_time: 4m, alertname: FerryNoLeader, exp_alerts: []}
      - eval_time: 8m
        alertname: FerryNoLeader
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0"}, exp_annotations: {summary: "ferry has no leader: nothing is published or delivered, except in other shards than main",
            description: &FerryNoLeader "Start the missing nodes, or fix the network. If their data is gone, see docs/operations/recovery.md"}}]

  - name: nodes have only some shards, and all nodes of one fail, then those of main
    interval: 15s
    input_series:
      - {series: 'ferry_shard_info{job="ferry",instance="n7",group="0",shard="main",durability="disk"}', values: '1x60'}
      - {series: 'ferry_shard_info{job="ferry",instance="n7",group="1",shard="billing",durability="disk"}', values: '1x60'}
      - {series: 'ferry_shard_info{job="ferry",instance="n7",group="2",shard="deleted",durability="disk"}', values: '1x8 stale'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n1",group="0"}', values: '1x40 stale'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n4",group="1"}', values: '1x20 stale'}
      - {series: 'ferry_cluster_leader{job="ferry",instance="n4",group="2"}', values: '1x8 stale'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n4",group="1"}', values: '1x20 stale'}
      - {series: 'ferry_cluster_term{job="ferry",instance="n5",group="1"}', values: '1x10 stale'}
      - {series: 'ferry_cluster_failure_tolerance{job="ferry",instance="n4",group="1"}', values: '1x10 0x9 stale'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 2m30s, exp_samples: [{labels: '{}', value: 0}]}
    alert_rule_test:
      - eval_time: 4m30s
        alertname: FerryNoFailureTolerated
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "1"}, exp_annotations: {summary: "the shard with group 1 of ferry stops if one more node fails",
            description: *FerryNoFailureTolerated}}]
      - eval_time: 8m
        alertname: FerryShardNoLeader
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "1", shard: billing}, exp_annotations: {summary: "shard billing of ferry has no leader: its queues take and deliver nothing",
            description: &FerryShardNoLeader "Start the nodes that `ferry cluster status` names, or fix the network. A memory shard returns by itself when its nodes run. If their data is gone, see docs/operations/recovery.md#recover-a-shard"}}]
      - {eval_time: 8m, alertname: FerryNoLeader, exp_alerts: []}
      - eval_time: 12m
        alertname: FerryNoLeader
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0"}, exp_annotations: {summary: "ferry has no leader: nothing is published or delivered, except in other shards than main",
            description: *FerryNoLeader}}]

  - name: all nodes fail, and return after more than a day
    interval: 1m
    input_series:
      - {series: 'up{job="shop",instance="n1"}', values: '1x10 0x1480 1x10'}
      - {series: 'up{job="shop",instance="n2"}', values: '1x10 0x1500'}
      - {series: 'ferry_build_info{job="shop",instance="n1",version="v1"}', values: '1x10 stale'}
      - {series: 'ferry_build_info{job="shop",instance="n2",version="v1"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 10m, alertname: FerryClusterDown, exp_alerts: []}
      - eval_time: 13m
        alertname: FerryClusterDown
        exp_alerts: &down [{exp_labels: {severity: critical, job: shop}, exp_annotations: {summary: "no node of shop answers",
            description: &FerryClusterDown "If a process has ended, its log and exit code say why. Start it again with its data directory. If it runs, check the token of Prometheus and the network. See docs/operations/monitoring.md#a-node-does-not-answer"}}]
      - {eval_time: 1485m, alertname: FerryClusterDown, exp_alerts: *down}
      - {eval_time: 1495m, alertname: FerryClusterDown, exp_alerts: []}
      - eval_time: 1495m
        alertname: FerryNodeDown
        exp_alerts: [{exp_labels: {severity: warning, job: shop, instance: n2}, exp_annotations: {summary: "n2 does not answer",
            description: *FerryNodeDown}}]

  - name: all nodes stop being targets, or never answer
    interval: 1m
    input_series:
      - {series: 'up{job="shop",instance="n1"}', values: '1x10 stale'}
      - {series: 'ferry_build_info{job="shop",instance="n1",version="v1"}', values: '1x10 stale'}
      - {series: 'up{job="ferry",instance="n1"}', values: '0x90'}
    alert_rule_test:
      - eval_time: 90m
        alertname: FerryClusterDown
        exp_alerts:
          - {exp_labels: {severity: critical, job: shop}, exp_annotations: {summary: "no node of shop answers",
              description: *FerryClusterDown}}
          - {exp_labels: {severity: critical, job: ferry}, exp_annotations: {summary: "no node of ferry answers",
              description: *FerryClusterDown}}

  - name: messages expire, are dropped, and are leased for hours
    interval: 15s
    input_series:
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n1",group="0",queue="codes"}', values: '0x10 5x80'}
      - {series: 'ferry_queue_dropped_messages_total{job="ferry",instance="n1",group="0",queue="ticks"}', values: '0x10 5x80'}
      - {series: 'ferry_queue_oldest_lease_age_seconds{job="ferry",instance="n1",group="0",queue="mail"}', values: '7200x40'}
    alert_rule_test:
      - eval_time: 6m
        alertname: FerryMessagesExpire
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: codes}, exp_annotations: {summary: "messages of codes expire before they are handled",
            description: &FerryMessagesExpire "Messages or requests reached their TTL. They are lost, unless the queue dead-letters them. Add consumers, or give new messages more time. For a delay queue, repair the bindings of its dead-letter exchange instead."}}]
      - eval_time: 6m
        alertname: FerryMessagesDropped
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: ticks}, exp_annotations: {summary: "ticks is full and drops messages",
            description: &FerryMessagesDropped "The queue is full, and drops messages. Add consumers, or raise the limit with `ferry queue update`. `ferry queue show QUEUE` says whether dropped messages become dead letters."}}]
      - eval_time: 6m
        alertname: FerryMessageHeldLong
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: mail}, exp_annotations: {summary: "a consumer of mail has leased a message for 2h 0m 0s",
            description: &FerryMessageHeldLong "A consumer has left a message unacked for more than an hour. A Celery task counts from its ETA. `ferry consumer list QUEUE` names the consumer. If it hangs, restart it, and its messages are delivered again."}}]
      - {eval_time: 20m, alertname: FerryMessagesExpire, exp_alerts: []}

  - name: a follower reports that its leader commits nothing
    interval: 15s
    input_series:
      - {series: 'ferry_cluster_not_committing{job="ferry",instance="n2",group="0"}', values: '1x4 0x4'}
      - {series: 'ferry_cluster_not_committing{job="ferry",instance="n3",group="0"}', values: '0x9'}
    alert_rule_test:
      - eval_time: 1m
        alertname: FerryNotCommitting
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0"}, exp_annotations: {summary: "ferry commits nothing in group 0: check the MTU, or stop the leader if all other nodes run",
            description: &FerryNotCommitting "A leader has committed nothing for 30 s, although entries wait. Look for a wrong MTU, unless `ferry cluster status` names another cause. See docs/operations/clustering.md#a-wrong-mtu"}}]
      - {eval_time: 2m, alertname: FerryNotCommitting, exp_alerts: []}

  - name: a leader refuses publishes, has a slow disk and a wrong clock
    interval: 15s
    input_series:
      - {series: 'ferry_cluster_leader{job="ferry",instance="n1",group="0"}', values: '1x40'}
      - {series: 'ferry_broker_alarm{job="ferry",instance="n1",group="0",alarm="disk"}', values: '1x40'}
      - {series: 'ferry_broker_alarm{job="ferry",instance="n1",group="0",alarm="memory"}', values: '0x40'}
      - {series: 'ferry_broker_warning{job="ferry",instance="n1",group="0",warning="slow_disk"}', values: '1x40'}
      - {series: 'ferry_cluster_clock_skew_seconds{job="ferry",instance="n1",group="0"}', values: '-90x40'}
    alert_rule_test:
      - eval_time: 2m
        alertname: FerryPublishesRefused
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0", alarm: disk}, exp_annotations: {summary: "ferry refuses publishes, alarm: disk",
            description: &FerryPublishesRefused "The leader has an alarm, and `ferry cluster status` shows its remedies. Let consumers drain the queues, or add memory or disk space. `ferry queue purge` helps too, but deletes messages permanently. See docs/operations/monitoring.md#alarms"}}]
      - eval_time: 6m
        alertname: FerryNodeImpaired
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, instance: n1, warning: slow_disk}, exp_annotations: {summary: "n1 should not lead, warning: slow_disk",
            description: &FerryNodeImpaired "The node has a slow disk, or few open files left. Check the disk, or raise `ulimit -n`. See docs/reference/server.md#warnings"}}]
      - eval_time: 2m
        alertname: FerryWrongClock
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, instance: n1, group: "0"}, exp_annotations: {summary: "n1 has a clock that is wrong by 1m 30s",
            description: &FerryWrongClock "The leader's clock is more than 2 s off the others. Fixed delivery times are early or late. Fix time synchronization (NTP) on that node."}}]

  - name: all commits of n1 are slow, a few of n2, and n3 no longer leads
    interval: 15s
    input_series:
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n1",le="0.032"}', values: '0x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n1",le="0.064"}', values: '0+100x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n1",le="+Inf"}', values: '0+100x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n2",le="0.032"}', values: '0+90x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n2",le="0.064"}', values: '0+90x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n2",le="+Inf"}', values: '0+100x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n3",le="0.032"}', values: '0x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n3",le="0.064"}', values: '100x60'}
      - {series: 'ferry_broker_commit_seconds_bucket{job="ferry",instance="n3",le="+Inf"}', values: '100x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: FerrySlowCommits, exp_alerts: []}
      - eval_time: 12m
        alertname: FerrySlowCommits
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, instance: n1}, exp_annotations: {summary: "a commit at n1 takes 48ms, which delays confirms and deliveries",
            description: &FerrySlowCommits "The median commit of a leader has taken over 40 ms for 10 minutes. Compare `ferry_cluster_log_write_seconds` of the nodes. If the disks are fast, check the CPU and the network."}}]

  - name: disk and memory fill up
    interval: 1m
    input_series:
      - {series: 'ferry_broker_disk_free_bytes{job="ferry",instance="n1"}', values: '4e9-1e7x120'}
      - {series: 'ferry_broker_disk_low_bytes{job="ferry",instance="n1"}', values: '1e9x120'}
      - {series: 'ferry_broker_disk_free_bytes{job="ferry",instance="n2"}', values: '3e9x120'}
      - {series: 'ferry_broker_disk_low_bytes{job="ferry",instance="n2"}', values: '1e9x120'}
      - {series: 'ferry_server_memory_live_bytes{job="ferry",instance="n1"}', values: '4e8+2e6x120'}
      - {series: 'ferry_server_memory_limit_bytes{job="ferry",instance="n1"}', values: '1e9x120'}
      - {series: 'ferry_server_memory_live_bytes{job="ferry",instance="unlimited"}', values: '4e8+2e6x120'}
      - {series: 'ferry_server_memory_limit_bytes{job="ferry",instance="unlimited"}', values: '0x120'}
    alert_rule_test:
      - eval_time: 2h
        alertname: FerryDiskFullSoon
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, instance: n1}, exp_annotations: {summary: "n1 reaches --disk-low within 4 hours",
            description: &FerryDiskFullSoon "At the rate of the last hour, the disk alarm comes within 4 hours. Find the growing queue in the dashboard. Add consumers or disk space. A queue that ends in .dlq has dead letters: see docs/guides/dead-letters.md"}}]
      - eval_time: 1h
        alertname: FerryMemoryFullSoon
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, instance: n1}, exp_annotations: {summary: "n1 refuses publishes within 4 hours, because of --memory-limit",
            description: &FerryMemoryFullSoon "The memory alarm is near. Find the growing queue. Add consumers, or raise `--memory-limit` on all nodes. A queue that ends in .dlq has dead letters: see docs/guides/dead-letters.md"}}]

  - name: a replica differs once; the alert ends after an hour
    interval: 1m
    input_series:
      - {series: 'ferry_cluster_digest_mismatches_total{job="ferry",instance="n1",group="0",node="n3"}', values: '_x10 1x120'}
      - {series: 'ferry_cluster_body_files_damaged{job="ferry",instance="n1",group="0"}', values: '0 1 0x8 1x20 0x100'}
    alert_rule_test:
      - {eval_time: 9m, alertname: FerryFilesDamaged, exp_alerts: []}
      - eval_time: 20m
        alertname: FerryFilesDamaged
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0", instance: n1}, exp_annotations: {summary: "n1 has damaged messages that it cannot get from another node",
            description: &FerryFilesDamaged "A corrupt file could not be repaired for 5 minutes. Start the nodes that are down, and check the disk. See docs/operations/recovery.md#damage"}}]
      - {eval_time: 9m, alertname: FerryReplicasDiffer, exp_alerts: []}
      - eval_time: 15m
        alertname: FerryReplicasDiffer
        exp_alerts: [{exp_labels: {severity: critical, job: ferry, group: "0", node: n3}, exp_annotations: {summary: "n3 has other data than the leader",
            description: &FerryReplicasDiffer "The cause is a bug or faulty memory. If only one node differs, it rebuilds itself. If all followers differ, the leader is damaged. If the alert continues, see docs/operations/monitoring.md#replicas-differ"}}]
      - {eval_time: 100m, alertname: FerryReplicasDiffer, exp_alerts: []}

  - name: trouble in queues, which goes on after a change of leader
    interval: 15s
    input_series:
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="mail"}', values: '7x12 stale'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n1",group="0",queue="mail"}', values: '0x12 stale'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n2",group="0",queue="mail"}', values: '_x13 7x40'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n2",group="0",queue="mail"}', values: '_x13 0x40'}
      - {series: 'ferry_queue_polled{job="ferry",instance="n2",group="0",queue="mail"}', values: '_x13 0x40'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n2",group="0",queue="mail"}', values: '660x60'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n2",group="0",queue="tasks"}', values: '7x60'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n2",group="0",queue="tasks"}', values: '0x60'}
      - {series: 'ferry_queue_polled{job="ferry",instance="n2",group="0",queue="tasks"}', values: '1x60'}
      - {series: 'ferry_queue_messages{job="ferry",instance="n2",group="0",queue="mail.dlq"}', values: '3x60'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n2",group="0",queue="mail.dlq"}', values: '3x60'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n2",group="0",queue="mail.dlq"}', values: '0x60'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n2",group="0",queue="mail.dlq"}', values: '9999x60'}
      - {series: 'ferry_queue_breaker_open{job="ferry",instance="n2",group="0",queue="pay"}', values: '1x60'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n2",group="0",queue="pay"}', values: '900x60'}
      - {series: 'ferry_queue_messages{job="ferry",instance="n2",group="0",queue="pay"}', values: '900x60'}
      - {series: 'ferry_queue_limit{job="ferry",instance="n2",group="0",queue="pay",limit="max-messages",overflow="reject"}', values: '1000x60'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n2",group="0",queue="pay",limit="max-messages",overflow="reject"}', values: '900x60'}
      - {series: 'ferry_queue_bytes{job="ferry",instance="n2",group="0",queue="pay"}', values: '95x60'}
      - {series: 'ferry_queue_limit{job="ferry",instance="n2",group="0",queue="pay",limit="max-bytes",overflow="reject"}', values: '1000x60'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n2",group="0",queue="pay",limit="max-bytes",overflow="reject"}', values: '95x60'}
      - {series: 'ferry_queue_missed_messages_total{job="ferry",instance="n2",group="0",queue="audit"}', values: '0x10 5x50'}
    alert_rule_test:
      - eval_time: 6m
        alertname: FerryNoConsumer
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: mail}, exp_annotations: {summary: "mail has 7 messages and no consumer",
            description: &FerryNoConsumer "Messages have been ready for 5 minutes, and no client consumes or polls. Start the workers. `ferry message browse QUEUE` shows the messages, and leaves them there. A delay queue needs no consumer: one would run its jobs early."}}]
      - eval_time: 6m
        alertname: FerryOldMessages
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: mail}, exp_annotations: {summary: "the oldest message of mail has waited for 11m 0s",
            description: &FerryOldMessages "Consumers lag: a message has been due for more than 10 minutes. Add consumers. `ferry design` calculates how many you need. A delay queue needs no consumer: one would run its jobs early."}}]
      - eval_time: 6m
        alertname: FerryDeadLetters
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: mail.dlq}, exp_annotations: {summary: "3 dead letters in mail.dlq",
            description: &FerryDeadLetters "Messages failed too often, were rejected or expired. `ferry dlq list` shows the errors. Fix the cause, and redrive them. If they pile up, they stop the publishers of their queue. See docs/guides/dead-letters.md"}}]
      - eval_time: 6m
        alertname: FerryBreakerOpen
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: pay}, exp_annotations: {summary: "pay is not delivered, because its handlers keep failing",
            description: &FerryBreakerOpen "The circuit breaker of a queue is open or half open, and messages are ready or were tried in the last ten minutes. `ferry explain QUEUE` has the last error. Fix what the handlers need. Deliveries resume with the first acked probe, or with `ferry breaker close QUEUE`."}}]
      - eval_time: 6m
        alertname: FerryQueueNearlyFull
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: pay}, exp_annotations: {summary: "pay is at 90% of its limit",
            description: &FerryQueueNearlyFull "The queue is at 80 % of a limit, such as `--max-messages` or `x-max-length`. Add consumers, or raise the limit with `ferry queue update`."}}]
      - eval_time: 6m
        alertname: FerrySubscriptionMisses
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: audit}, exp_annotations: {summary: "audit misses messages of its topic",
            description: &FerrySubscriptionMisses "A full subscription misses messages of its topic. Add consumers, or raise the limit with `ferry queue update`. With `--required`, the publish is refused instead."}}]

  - name: a breaker whose probes fail in a quiet queue, and one that stays half open in an idle queue
    interval: 1m
    input_series:
      - {series: 'ferry_queue_breaker_open{job="ferry",instance="n1",group="0",queue="pay"}', values: '1x30'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="pay"}', values: '0x30'}
      - {series: 'ferry_queue_delivered_messages_total{job="ferry",instance="n1",group="0",queue="pay"}', values: '10x4 11x4 12x4 13x4 14x4 15x5'}
      - {series: 'ferry_queue_breaker_open{job="ferry",instance="n1",group="0",queue="idle"}', values: '1x30'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="idle"}', values: '0x30'}
      - {series: 'ferry_queue_delivered_messages_total{job="ferry",instance="n1",group="0",queue="idle"}', values: '0 10x29'}
    alert_rule_test:
      - eval_time: 24m
        alertname: FerryBreakerOpen
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: pay}, exp_annotations: {summary: "pay is not delivered, because its handlers keep failing",
            description: *FerryBreakerOpen}}]

  - name: broken workers beside healthy ones, and an outage of all
    interval: 1m
    input_series:
      - {series: 'ferry_queue_consumers_failing{job="ferry",instance="n1",group="0",queue="pay"}', values: '3x20'}
      - {series: 'ferry_queue_acked_messages_total{job="ferry",instance="n1",group="0",queue="pay"}', values: '0+100x20'}
      - {series: 'ferry_queue_consumers_failing{job="ferry",instance="n1",group="0",queue="down"}', values: '0x4 1x15'}
      - {series: 'ferry_queue_acked_messages_total{job="ferry",instance="n1",group="0",queue="down"}', values: '0+100x4 400x15'}
    alert_rule_test:
      - eval_time: 11m
        alertname: FerryConsumersFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: ferry, group: "0", queue: pay}
            exp_annotations:
              summary: "3 of the consumers of pay keep failing, and get only probes"
              description: &FerryConsumersFailing "For six minutes, some consumers of a queue have failed every message and get only probes, while others succeed. `ferry consumer list QUEUE` shows which ones. Repair or stop them."

  - name: a requeue loop that lasts through a failover, and a short one
    interval: 1m
    input_series:
      - {series: 'ferry_queue_requeue_loop{job="ferry",instance="n1",group="0",queue="pay"}', values: '1 1 stale'}
      - {series: 'ferry_queue_requeue_loop{job="ferry",instance="n2",group="0",queue="pay"}', values: '_ _ 1 1 stale'}
      - {series: 'ferry_queue_requeue_loop{job="ferry",instance="n2",group="0",queue="mail"}', values: '_ _ 1 1 stale'}
    alert_rule_test:
      - eval_time: 3m
        alertname: FerryRequeueLoop
        exp_alerts:
          - exp_labels: {severity: warning, job: ferry, group: "0", queue: pay}
            exp_annotations:
              summary: "pay has a requeue loop: `ferry explain` prints the command that ends it"
              description: &FerryRequeueLoop "For 2 minutes, messages have kept returning without backoff. Run the command that `ferry explain QUEUE` prints. For AMQP queues it is usually one `ferry policy set`. See docs/guides/retries.md#requeue-loops"
      - {eval_time: 4m, alertname: FerryRequeueLoop, exp_alerts: []}

  - name: a queue that is held through a failover
    interval: 1m
    input_series:
      - {series: 'ferry_queue_held{job="ferry",instance="n1",group="0",queue="reports"}', values: '1 1 stale'}
      - {series: 'ferry_queue_held{job="ferry",instance="n2",group="0",queue="reports"}', values: '_ _ 1 stale'}
    alert_rule_test:
      - eval_time: 2m
        alertname: FerryQueueHeld
        exp_alerts:
          - exp_labels: {severity: critical, job: ferry, group: "0", queue: reports}
            exp_annotations:
              summary: "reports is held or slowed for lack of memory or disk space: `ferry explain` prints the remedies"
              description: &FerryQueueHeld "The queue is too large for the free disk space or memory, so its publishers wait. Or failed, unacked and dead messages fill the memory, so it is paced or its length limit waits. `ferry explain QUEUE` says which, and prints the commands that free it. See docs/guides/backpressure.md#held-queues"
      - {eval_time: 3m, alertname: FerryQueueHeld, exp_alerts: []}

  - name: limits of ready messages
    interval: 1m
    input_series:
      - {series: 'ferry_queue_limit{job="ferry",instance="n1",group="0",queue="jobs",limit="max-ready",overflow="drop-oldest"}', values: '10x5'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n1",group="0",queue="jobs",limit="max-ready",overflow="drop-oldest"}', values: '10x5'}
      - {series: 'ferry_queue_limit{job="ferry",instance="n1",group="0",queue="jobs",limit="max-ready-bytes",overflow="drop-oldest"}', values: '100x5'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n1",group="0",queue="jobs",limit="max-ready-bytes",overflow="drop-oldest"}', values: '90x5'}
      - {series: 'ferry_queue_limit{job="ferry",instance="n1",group="0",queue="direct",limit="max-ready",overflow="drop-oldest"}', values: '0x5'}
      - {series: 'ferry_queue_limit_used{job="ferry",instance="n1",group="0",queue="direct",limit="max-ready",overflow="drop-oldest"}', values: '0x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: FerryQueueNearlyFull
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", queue: jobs}, exp_annotations: {summary: "jobs is at 100% of its limit",
            description: *FerryQueueNearlyFull}}]

  - name: a single drop that nobody has asked for, and then another leader
    interval: 1m
    input_series:
      - {series: 'ferry_broker_last_drop_timestamp_seconds{job="ferry",instance="n1",group="0",reason="expired",asked="true"}', values: '0+60x70'}
      - {series: 'ferry_broker_last_drop_timestamp_seconds{job="ferry",instance="n1",group="0",reason="no_route",asked="false"}', values: '_ _ 100 100 stale'}
      - {series: 'ferry_broker_last_drop_timestamp_seconds{job="ferry",instance="n2",group="0",reason="no_route",asked="false"}', values: '_ _ _ _ _ 100x65'}
    alert_rule_test:
      - {eval_time: 1m, alertname: FerryMessagesLost, exp_alerts: []}
      - eval_time: 2m
        alertname: FerryMessagesLost
        exp_alerts: &lost
          - exp_labels: {severity: critical, job: ferry, group: "0", reason: no_route}
            exp_annotations:
              summary: "ferry has dropped confirmed messages that no setting asked it to drop, reason: no_route"
              description: &FerryMessagesLost "In the last hour, messages were dropped although no setting asked for it. The console and the leader's log name the queue or exchange. See docs/reference/drops.md"
      - {eval_time: 4m, alertname: FerryMessagesLost, exp_alerts: *lost}
      - {eval_time: 60m, alertname: FerryMessagesLost, exp_alerts: *lost}
      - {eval_time: 62m, alertname: FerryMessagesLost, exp_alerts: []}

  - name: schedules that publish nothing
    interval: 1m
    input_series:
      - {series: 'ferry_broker_schedules{job="ferry",instance="n1",group="0",state="paused"}', values: '3x10'}
      - {series: 'ferry_broker_schedules{job="ferry",instance="n1",group="0",state="refused"}', values: '1 1 0x8'}
      - {series: 'ferry_broker_schedules{job="ferry",instance="n1",group="0",state="stopped"}', values: '2x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: FerrySchedulesFail, exp_alerts: []}
      - eval_time: 6m
        alertname: FerrySchedulesFail
        exp_alerts: [{exp_labels: {severity: warning, job: ferry, group: "0", state: stopped}, exp_annotations: {summary: "schedules that are stopped: 2",
            description: &FerrySchedulesFail "For 5 minutes, schedules have lacked a permission or met a full queue. `ferry cron list` names them, with the reason. See docs/guides/schedules.md"}}]

  - name: a token that expires, and is replaced too late
    interval: 1m
    input_series:
      - {series: 'ferry_server_token_days_left{job="ferry",instance="n1"}', values: '29.5 6.5 -0.5 stale'}
      - {series: 'ferry_server_token_days_left{job="ferry",instance="n2"}', values: '29.5 6.5 -0.5 stale'}
    alert_rule_test:
      - alertname: FerryTokenExpires
        eval_time: 0m
        exp_alerts: [{exp_labels: {severity: warning, job: ferry}, exp_annotations: {summary: "a user's token expires within 30 days",
            description: &FerryTokenExpires "A token expires soon, or has expired. `ferry user list` names the user. Rotate the token. See docs/operations/access.md#tokens"}}]
      - alertname: FerryTokenExpires
        eval_time: 1m
        exp_alerts: [{exp_labels: {severity: critical, job: ferry}, exp_annotations: {summary: "a user's token expires within 7 days",
            description: *FerryTokenExpires}}]
      - alertname: FerryTokenExpires
        eval_time: 2m
        exp_alerts: [{exp_labels: {severity: critical, job: ferry}, exp_annotations: {summary: "a user's token has expired",
            description: *FerryTokenExpires}}]
      - alertname: FerryTokenExpires
        eval_time: 3m
        exp_alerts: []

  - name: a user's certificate that expires, and is renewed
    interval: 1m
    input_series:
      - {series: 'ferry_server_user_certificate_days_left{job="ferry",instance="n1"}', values: '29.5 6.5 stale'}
    alert_rule_test:
      - alertname: FerryCertificateExpires
        eval_time: 0m
        exp_alerts: [{exp_labels: {severity: warning, holder: user, job: ferry}, exp_annotations: {summary: "a user's certificate expires within 30 days",
            description: &UserCertificateExpires "A user's certificate expires soon, and its clients will be locked out. The nodes' logs name the user. See docs/operations/tls.md#renew-certificates"}}]
      - alertname: FerryCertificateExpires
        eval_time: 1m
        exp_alerts: [{exp_labels: {severity: critical, holder: user, job: ferry}, exp_annotations: {summary: "a user's certificate expires within 7 days",
            description: *UserCertificateExpires}}]
      - {alertname: FerryCertificateExpires, eval_time: 2m, exp_alerts: []}

  - name: an open node, certificates that expire, and one that is renewed
    interval: 1m
    input_series:
      - {series: 'ferry_node_warning{job="ferry",instance="n1",kind="open"}', values: '1x10'}
      - {series: 'ferry_node_warning{job="ferry",instance="n2",kind="open"}', values: '0x10'}
      - {series: 'ferry_node_warning{job="ferry",instance="n2",kind="reload_failed"}', values: '1x10'}
      - {series: 'ferry_server_certificate_days_left{job="ferry",instance="n1"}', values: '29.5x10'}
      - {series: 'ferry_server_certificate_days_left{job="ferry",instance="n2"}', values: '6.5x10'}
      - {series: 'ferry_server_certificate_days_left{job="ferry",instance="n3"}', values: '3x2 730x8'}
    alert_rule_test:
      - alertname: FerryNodeOpen
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: ferry, instance: n1}
            exp_annotations:
              summary: every client that reaches n1 is an administrator
              description: &FerryNodeOpen "Anyone can connect as an administrator, or as a node. Secure the cluster. `--without-auth` only silences this alert. See docs/operations/tls.md#secure-a-running-cluster"
      - alertname: FerryCertificateExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: ferry, instance: n1}
            exp_annotations:
              summary: the certificate of n1 expires within 30 days
              description: &FerryCertificateExpires "The node's certificate or CA expires soon. Renew it, or nothing will be able to connect. See docs/operations/tls.md#renew-certificates"
          - exp_labels: {severity: critical, job: ferry, instance: n2}
            exp_annotations:
              summary: the certificate of n2 expires within 7 days
              description: *FerryCertificateExpires
      - alertname: FerryReloadFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: ferry, instance: n2}
            exp_annotations:
              summary: n2 cannot use its changed certificates or keys
              description: &FerryReloadFailed "A changed certificate or key is invalid. The node would not start again. Correct the file that `ferry cluster status` names."

  - name: limits and warnings of a node
    interval: 1m
    input_series:
      - {series: 'ferry_node_limit{job="ferry",instance="n1",limit="connection_memory"}', values: '100x9'}
      - {series: 'ferry_node_limit_used{job="ferry",instance="n1",limit="connection_memory"}', values: '90x9'}
      - {series: 'ferry_node_limit{job="ferry",instance="n1",limit="connections"}', values: '100x9'}
      - {series: 'ferry_node_limit_used{job="ferry",instance="n1",limit="connections"}', values: '22x9'}
      - {series: 'ferry_node_warning{job="ferry",instance="n1",kind="near_limit"}', values: '1x9'}
      - {series: 'ferry_node_warning{job="ferry",instance="n1",kind="outdated_majority"}', values: '1x9'}
      - {series: 'ferry_node_warning{job="ferry",instance="n1",kind="shard_recovered"}', values: '1x9'}
      - {series: 'ferry_amqp_displaced_connections_total{job="ferry",instance="n1",departed="true"}', values: '0 0 2x7'}
      - {series: 'ferry_budget_evictions_total{job="ferry",instance="n1",pool="deliveries"}', values: '0 0 2x7'}
      - {series: 'ferry_budget_evictions_total{job="ferry",instance="n1",pool="requests"}', values: '5x9'}
    alert_rule_test:
      - eval_time: 6m
        alertname: FerryLimitNear
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, instance: n1, limit: connection_memory}, exp_annotations: {summary: "n1 is at 90% of the limit connection_memory, at which it refuses clients",
              description: &FerryLimitNear "`ferry cluster status` shows the figures and the remedy. The node's log names who uses the limit. See docs/operations/monitoring.md#limits-that-refuse-clients"}}
      - eval_time: 6m
        alertname: FerryPublishersDisplaced
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, instance: n1}, exp_annotations: {summary: "n1 closes blocked AMQP publishers, which lose their unconfirmed messages",
              description: &FerryPublishersDisplaced "The node closed blocked AMQP publishers in the last 10 minutes. Their unconfirmed messages are lost. End the alarm, or raise the rate limit. Use publisher confirms. See docs/reference/server.md#blocked-publishers"}}
      - eval_time: 6m
        alertname: FerryClientsClosed
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, instance: n1, pool: deliveries}, exp_annotations: {summary: "n1 closes connections for lack of memory, pool: deliveries",
              description: &FerryClientsClosed "The node closed slow clients in the last 10 minutes. The log names them. Lower their prefetch, or raise `--memory-limit`. See docs/operations/storage.md#slow-consumers"}}
      - eval_time: 6m
        alertname: FerryOutdatedMajority
        exp_alerts:
          - {exp_labels: {job: ferry, severity: critical, instance: n1}, exp_annotations: {summary: "n1 lacks confirmed messages, and a node that has them has stopped",
              description: &FerryOutdatedMajority "Most nodes were started with old copies of their data. Stop those nodes at once, and keep all data directories. See docs/operations/recovery.md#outdated-directories"}}
      - eval_time: 6m
        alertname: FerryNodeWarning
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, instance: n1, kind: shard_recovered}, exp_annotations: {summary: "n1 has the warning shard_recovered",
              description: &FerryNodeWarning "`ferry cluster status` has the remedy. See docs/reference/server.md#warnings"}}

  - name: forwarded dead letters, alone and beside other messages
    interval: 1m
    input_series:
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="failed"}', values: '3x9'}
      - {series: 'ferry_queue_forwarded_letters{job="ferry",instance="n1",group="0",queue="failed"}', values: '3x9'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n1",group="0",queue="failed"}', values: '0x9'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n1",group="0",queue="failed"}', values: '660x9'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="mixed"}', values: '5x9'}
      - {series: 'ferry_queue_forwarded_letters{job="ferry",instance="n1",group="0",queue="mixed"}', values: '3x9'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n1",group="0",queue="mixed"}', values: '0x9'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n1",group="0",queue="mixed"}', values: '660x9'}
    alert_rule_test:
      - eval_time: 6m
        alertname: FerryDeadLetters
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: failed}, exp_annotations: {summary: "3 dead letters in failed",
              description: *FerryDeadLetters}}
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: mixed}, exp_annotations: {summary: "3 dead letters in mixed",
              description: *FerryDeadLetters}}
      - eval_time: 6m
        alertname: FerryNoConsumer
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: mixed}, exp_annotations: {summary: "mixed has 5 messages and no consumer",
              description: *FerryNoConsumer}}
      - eval_time: 6m
        alertname: FerryOldMessages
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: mixed}, exp_annotations: {summary: "the oldest message of mixed has waited for 11m 0s",
              description: *FerryOldMessages}}

  - name: a delay queue raises nothing, also without a leader and after its deletion
    interval: 1m
    input_series:
      - {series: 'ferry_queue_delaying{job="ferry",instance="n1",group="0",queue="wait"}', values: '1x7 stale'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n1",group="0",queue="wait"}', values: '3x7 stale'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n1",group="0",queue="wait"}', values: '0x7 stale'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n1",group="0",queue="wait"}', values: '660x7 stale'}
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n1",group="0",queue="wait"}', values: '0+1x7 stale'}
      - {series: 'ferry_queue_delaying{job="ferry",instance="n2",group="0",queue="wait"}', values: '_x10 1x7 stale'}
      - {series: 'ferry_queue_messages_ready{job="ferry",instance="n2",group="0",queue="wait"}', values: '_x10 3x7 stale'}
      - {series: 'ferry_queue_consumers{job="ferry",instance="n2",group="0",queue="wait"}', values: '_x10 0x7 stale'}
      - {series: 'ferry_queue_oldest_message_age_seconds{job="ferry",instance="n2",group="0",queue="wait"}', values: '_x10 660x7 stale'}
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n2",group="0",queue="wait"}', values: '_x10 9+1x7 stale'}
    alert_rule_test:
      - {eval_time: 7m, alertname: FerryNoConsumer}
      - {eval_time: 17m, alertname: FerryNoConsumer}
      - {eval_time: 7m, alertname: FerryOldMessages}
      - {eval_time: 17m, alertname: FerryOldMessages}
      - {eval_time: 7m, alertname: FerryMessagesExpire}
      - {eval_time: 9m, alertname: FerryMessagesExpire}
      - {eval_time: 11m, alertname: FerryMessagesExpire}
      - {eval_time: 20m, alertname: FerryMessagesExpire}

  - name: a queue is no longer spared when it turns out to be a work queue
    interval: 1m
    input_series:
      - {series: 'ferry_queue_delaying{job="ferry",instance="n1",group="0",queue="jobs"}', values: '1x3 stale'}
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n1",group="0",queue="jobs"}', values: '0+1x9'}
    alert_rule_test:
      - eval_time: 5m
        alertname: FerryMessagesExpire
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: jobs}, exp_annotations: {summary: "messages of jobs expire before they are handled",
              description: *FerryMessagesExpire}}

  - name: a delay queue is not spared while its messages reach no queue
    interval: 1m
    input_series:
      - {series: 'ferry_queue_delaying{job="ferry",instance="n1",group="0",queue="wait"}', values: '1x30'}
      - {series: 'ferry_queue_expired_messages_total{job="ferry",instance="n1",group="0",queue="wait"}', values: '0+1x30'}
      - {series: 'ferry_queue_drops_total{job="ferry",instance="n1",group="0",queue="wait",reason="no_route"}', values: '_x3 1x20 2x6'}
    alert_rule_test:
      - eval_time: 5m
        alertname: FerryMessagesExpire
        exp_alerts: &lostInDelay
          - {exp_labels: {job: ferry, severity: warning, group: "0", queue: wait}, exp_annotations: {summary: "messages of wait expire before they are handled",
              description: *FerryMessagesExpire}}
      - {eval_time: 20m, alertname: FerryMessagesExpire}
      - {eval_time: 28m, alertname: FerryMessagesExpire, exp_alerts: *lostInDelay}

  - name: the newest backup counts, also after its node is gone
    interval: 1h
    input_series:
      - {series: 'ferry_server_last_backup_timestamp_seconds{job="ferry",instance="n1"}', values: '-100000x4'}
      - {series: 'ferry_server_last_backup_timestamp_seconds{job="ferry",instance="n2"}', values: '-86400 stale'}
    alert_rule_test:
      - {eval_time: 1h, alertname: FerryBackupOld}
      - eval_time: 3h
        alertname: FerryBackupOld
        exp_alerts:
          - {exp_labels: {job: ferry, severity: warning}, exp_annotations: {summary: "the last backup of ferry is 1d 3h 0m 0s old",
              description: &FerryBackupOld "The cluster has had a backup, but none for 26 hours. Find out why the job fails, and make a backup. See docs/operations/backup.md#watch-the-age-of-your-backups"}}
