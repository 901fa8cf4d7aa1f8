# Prometheus' alert rules for Roost. docs/alerts.md explains each.
# The labels cluster, namespace and job tell clusters apart. It is enough if one of them differs.
groups:
  - name: roost
    interval: 10s
    rules:
      - alert: RoostUnavailable
        expr: |-
          group by (cluster, namespace, job) (last_over_time(roost_ready[1d]))
          unless on (cluster, namespace, job) roost_ready == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No node of Roost is ready
          description: >-
            {{ $labels.job }} has no quorum, or no node can be scraped. Calls of clients and of Milvus fail.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostunavailable

      - alert: RoostOneLossFromOutage
        expr: |-
          sum by (cluster, namespace, job) (roost_ready) > 0
          <= max by (cluster, namespace, job) (floor((roost_raft_voters > 2) / 2) + 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One more lost node stops Roost
          description: >-
            Only {{ $value }} nodes of {{ $labels.job }} are ready, the least that make a quorum.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostonelossfromoutage

      - alert: RoostMemberDown
        expr: min by (cluster, namespace, job) (roost_problems{kind="member_down", state="Degraded"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A node of Roost does not answer
          description: >-
            The nodes of {{ $labels.job }} that Prometheus reaches all miss a member.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostmemberdown

      - alert: RoostLeaderChanges
        expr: max by (cluster, namespace, job) (increase(roost_raft_leader_changes_total[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: The leader of Roost keeps changing
          description: >-
            {{ $labels.job }} has had {{ printf "%.0f" $value }} elections in 15 minutes. Calls wait during each.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostleaderchanges

      - alert: RoostDiskFull
        expr: group by (cluster, namespace, job, node) (roost_alarm{kind="NOSPACE"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: A node of Roost is short of disk space
          description: >-
            Node {{ $labels.node }} of {{ $labels.job }} withdraws. Writes fail once the others lack a majority.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostdiskfull

      - alert: RoostDiskFills
        expr: |-
          predict_linear(roost_storage_free_bytes[6h], 86400) < 0
          and roost_storage_free_bytes offset 3h
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A disk of Roost will be full within a day
          description: >-
            At the rate of the last 6 hours, {{ $labels.instance }} runs out of space.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostdiskfills

      - alert: RoostSlowDisk
        expr: histogram_quantile(0.99, rate(roost_wal_sync_seconds_bucket[5m])) > 0.032
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A disk of Roost is slow
          description: >-
            One sync in a hundred takes {{ $value | humanizeDuration }} or more on {{ $labels.instance }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostslowdisk

      - alert: RoostStateDamaged
        expr: group by (cluster, namespace, job) (roost_alarm{kind="CORRUPT"} or roost_broken_invariants > 0)
        labels: { severity: critical }
        annotations:
          summary: The state of Roost is damaged
          description: >-
            A node of {{ $labels.job }} differs from the others, or a command has met rows that contradict each other.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#rooststatedamaged

      - alert: RoostCollectionUnserved
        expr: max by (cluster, namespace, job) (roost_collections_unserved) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: A loaded collection cannot be searched
          description: >-
            Loaded collections of {{ $labels.job }} that have a shard without an answering replica: {{ $value }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostcollectionunserved

      - alert: RoostLoadStuck
        expr: max by (cluster, namespace, job) (roost_load_oldest_pending_seconds) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A load does not complete
          description: >-
            A load in {{ $labels.job }} has been going on for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostloadstuck

      - alert: RoostChannelWithoutNode
        expr: max by (cluster, namespace, job) (roost_streaming_channel_unserved_seconds) > 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A channel has no streaming node
          description: >-
            Inserts and deletes on a channel of {{ $labels.job }} have been waiting for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostchannelwithoutnode

      - alert: RoostDdlStuck
        expr: max by (cluster, namespace, job) (roost_broadcast_oldest_pending_seconds) > 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A change of the catalogue does not reach Milvus' logs
          description: >-
            A broadcast of {{ $labels.job }} has been pending for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostddlstuck

      - alert: RoostCheckpointLags
        expr: max by (cluster, namespace, job) (roost_checkpoint_lag_seconds) > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Written rows are not flushed
          description: >-
            The oldest checkpoint of {{ $labels.job }} is {{ $value | humanizeDuration }} old, so the WAL grows.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostcheckpointlags

      - alert: RoostErrors
        expr: |-
          sum by (cluster, namespace, job) (rate(roost_responses_total{outcome="error"}[5m]))
          / sum by (cluster, namespace, job) (rate(roost_responses_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Many calls to Roost fail
          description: >-
            {{ $value | humanizePercentage }} of the calls to {{ $labels.job }} end with an error of the server.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roosterrors

      - alert: RoostIndexFails
        expr: max by (cluster, namespace, job) (roost_problems{kind="index_failing"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: An index cannot be built
          description: >-
            Builds of an index in {{ $labels.job }} fail again and again, so rows stay unindexed.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostindexfails

      - alert: RoostTasksWait
        expr: |-
          sum by (cluster, namespace, job) (roost_tasks{state="waiting"}) > 0
          unless sum by (cluster, namespace, job) (roost_tasks{state="running"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Tasks wait, and no data node runs one
          description: >-
            Tasks of {{ $labels.job }} that wait for a data node: {{ $value }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roosttaskswait

      - alert: RoostObjectStoreFails
        expr: max by (cluster, namespace, job) (roost_problems{kind="object_store"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Roost cannot use the object store
          description: >-
            The object store of {{ $labels.job }} does not answer, or refuses its key.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostobjectstorefails

      - alert: RoostGarbageHeld
        expr: max by (cluster, namespace, job) (roost_gc_held) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Unused files are not deleted
          description: >-
            Garbage collection of {{ $labels.job }} waits for an operator, so the object store grows.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostgarbageheld

      - alert: RoostNoBackups
        expr: max by (cluster, namespace, job) (roost_problems{kind="no_backups"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Roost makes no backups
          description: >-
            {{ $labels.job }} has no backup.schedule, so the loss of its disks would lose all collections.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostnobackups

      - alert: RoostBackupFails
        expr: |-
          max by (cluster, namespace, job) (increase(roost_backup_failures_total[1h])) > 0
          unless max by (cluster, namespace, job) (changes(roost_backup_last_success_timestamp_seconds[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: A backup of Roost has failed
          description: >-
            A backup of {{ $labels.job }} has failed in the last hour, and none has succeeded.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostbackupfails

      - alert: RoostBackupOld
        expr: time() - max by (cluster, namespace, job) (roost_backup_last_success_timestamp_seconds > 0) > 26 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The newest backup of Roost is old
          description: >-
            The newest backup of {{ $labels.job }} began {{ $value | humanizeDuration }} ago.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostbackupold

      - alert: RoostCertificateEnds
        expr: |-
          min by (cluster, namespace, job, setting) (roost_tls_certificate_expiry_timestamp_seconds)
          - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: A certificate of Roost ends within two weeks
          description: >-
            The certificate in {{ $labels.setting }} of {{ $labels.job }} has {{ $value | humanizeDuration }} left.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostcertificateends

      - alert: RoostNodesDiffer
        expr: count by (cluster, namespace, job) (group by (cluster, namespace, job, hash) (roost_config_info)) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The nodes of Roost have different settings
          description: >-
            {{ $labels.job }} would behave differently after a change of its leader.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostnodesdiffer

      - alert: RoostProblem
        expr: |-
          max by (cluster, namespace, job, kind) (
            roost_problems{kind!~"no_quorum|member_down|disk_full|collection_(unserved|loading)|index_failing|object_store|gc_held|no_backups"}
          ) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: Roost has a problem
          description: >-
            `roostctl problems` explains the {{ $labels.kind }} of {{ $labels.job }}.
          runbook_url: file:///usr/share/doc/roost/manual/alerts.md#roostproblem
