# Alerts for Prometheus. The job of each cluster must have a name that begins with "leasehold".
# The thresholds fit the default settings; docs/operate/monitor.md says what to do about each alert.
#
# If a scrape job sets a label that a metric has too, such as `group`, Prometheus renames the metric's to
# `exported_group`. Each `label_replace` below takes that back.
groups:
  - name: leasehold
    rules:
      - record: leasehold:shard_leader
        expr: label_replace(leasehold_shard_leader, "shard", "$1", "exported_shard", "(.+)")

      - record: leasehold:shard_stuck
        expr: label_replace(leasehold_shard_stuck, "shard", "$1", "exported_shard", "(.+)")

      # Every node reports the problems of the whole cluster.
      - record: leasehold:problem
        expr: |
          max by (job, kind, nodes) (label_replace(
            label_replace(leasehold_problem, "kind", "$1", "exported_kind", "(.+)"),
            "nodes", "$1", "exported_nodes", "(.+)"
          ))

      - alert: LeaseholdNodeDown
        expr: up{job=~"leasehold.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: LeaseholdMemberMissing
        expr: |
          max by (job) (count by (job, instance) (leasehold_peer_silence_seconds)) + 1
            > count by (job) (up{job=~"leasehold.*"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has more members than targets: a pod is gone, or Prometheus does not know a node"

      # With service discovery, a node that is gone has no `up`. So Prometheus remembers each cluster for a day.
      - alert: LeaseholdNoMajority
        expr: |
          max by (job, shard) (leasehold:shard_leader) == 0
            or max by (job, shard) (leasehold:shard_stuck unless leasehold:shard_leader > 0) > 0
            or (max by (job) (max_over_time(up{job=~"leasehold.*"}[1d])) unless on (job) up == 1)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} grants no locks: no node leads with a majority, or none is left"

      - alert: LeaseholdQuarantine
        expr: max by (job) (leasehold_shard_quarantine_seconds) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} is closed or in quarantine, and grants no locks; `leasehold status` names the next step"

      - alert: LeaseholdCutOff
        expr: min by (job, instance) (leasehold_shard_leader) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs, but follows no leader with a majority"

      - alert: LeaseholdStuck
        expr: max by (job, instance) (leasehold_shard_stuck) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot commit, or makes no progress"

      - alert: LeaseholdSick
        expr: leasehold:problem{kind!~"zone_risk|quarantine|incomplete_reload|(older|newer|different)_.*"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has the problem {{ $labels.kind }} at nodes {{ $labels.nodes }}"

      - alert: LeaseholdAccessDiffers
        expr: leasehold:problem{kind=~"(older|newer|different)_(permissions|policy|tls_crl)"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the nodes of {{ $labels.job }} admit different clients: {{ $labels.kind }} at nodes {{ $labels.nodes }}"

      # A rolling restart has time to end.
      - alert: LeaseholdSettingsDiffer
        expr: |
          leasehold:problem{kind=~"incomplete_reload|(older|newer|different)_.*", kind!~".*_(permissions|policy|tls_crl)"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "a change of {{ $labels.job }} is unfinished: {{ $labels.kind }} at nodes {{ $labels.nodes }}"

      - alert: LeaseholdLeaderChanges
        expr: |
          max by (job, shard) (
            label_replace(changes(leasehold_shard_term[10m]), "shard", "$1", "exported_shard", "(.+)")
          ) > 4
        labels:
          severity: warning
        annotations:
          summary: "shard {{ $labels.shard }} of {{ $labels.job }} had {{ $value }} elections in 10 minutes"

      # Every grant waits for a sync. A single slow one does not count.
      - alert: LeaseholdSlowSyncs
        expr: |
          histogram_quantile(0.99, rate(leasehold_wal_sync_seconds_bucket[5m])) > 0.05
            and on (job, instance) increase(leasehold_wal_sync_seconds_count[5m])
              - ignoring(le) increase(leasehold_wal_sync_seconds_bucket{le="0.05"}[5m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync"

      - alert: LeaseholdStalls
        expr: |
          increase(leasehold_reactor_stall_seconds_count[5m])
            - ignoring(le) increase(leasehold_reactor_stall_seconds_bucket{le="0.1"}[5m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} often did not run for more than 0.1 s"

      # Every node counts all grants and ends of locks. Each tenant is judged by itself, so that a
      # busy one hides no other. The second half covers a cluster without tenants.
      - alert: LeaseholdExpiries
        expr: |
          clamp_max(
            max by (job, tenant) (
              label_replace(increase(leasehold_tenant_expired_total[15m]) > 10, "tenant", "$1", "exported_tenant", "(.+)")
            ) / max by (job, tenant) (
              label_replace(increase(leasehold_tenant_grants_total[15m]), "tenant", "$1", "exported_tenant", "(.+)")
            ),
            1
          ) > 0.1
            or on (job) max by (job) (
              sum by (job, instance) (increase(leasehold_expired_holds_total[15m])) > 10
            ) / max by (job) (
              sum by (job, instance) (increase(leasehold_releases_total[15m]))
            ) > 0.1
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the locks of {{ with $labels.tenant }}{{ . }} in {{ end }}{{ $labels.job }} ended because their holders fell silent"

      # Every node counts all waiting clients.
      - alert: LeaseholdWaiters
        expr: max by (job) (sum by (job, instance) (leasehold_waiters)) > 100
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} clients of {{ $labels.job }} wait for locks"

      - alert: LeaseholdConnections
        expr: |
          (leasehold_connections{port="client", exported_port=""} or leasehold_connections{exported_port="client"})
            / leasehold_connections_max > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the client connections that it accepts"

      - alert: LeaseholdFull
        expr: |
          max by (job, shard) (
            label_replace(leasehold_shard_full * leasehold_shard_leads, "shard", "$1", "exported_shard", "(.+)")
          ) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "shard {{ $labels.shard }} of {{ $labels.job }} has no room for new locks"

      # 0 without encryption.
      - alert: LeaseholdCertificate
        expr: (leasehold_certificate_expires_seconds != 0) - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: LeaseholdClientCertificate
        expr: min by (job) (leasehold_client_certificate_expires_seconds != 0) - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate of a client of {{ $labels.job }} expires in {{ $value | humanizeDuration }}"

      # Only the leader of the first shard makes backups and knows the newest one.
      - alert: LeaseholdBackups
        expr: |
          time() - max by (job) (leasehold_last_backup_seconds != 0) > 3 * 3600
            or sum by (job) (increase(leasehold_backup_errors_total[30m])) > 2
        labels:
          severity: warning
        annotations:
          summary: "periodic backups of {{ $labels.job }} fail, or the newest one is old"

      - alert: LeaseholdDisk
        expr: leasehold_disk_free_bytes / leasehold_disk_size_bytes < 0.1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"

  # For the keys of `audit-prefixes`: see docs/operate/elections.md. Only nodes that are up to date show them.
  - name: leasehold-elections
    rules:
      - record: leasehold:audited_keys
        expr: max by (job, prefix) (label_replace(leasehold_audited_keys, "prefix", "$1", "exported_prefix", "(.+)"))

      - record: leasehold:key_holders
        expr: |
          max by (job, prefix, key) (label_replace(
            label_replace(leasehold_key_holders, "key", "$1", "exported_key", "(.+)"),
            "prefix", "$1", "exported_prefix", "(.+)"
          ))

      - record: leasehold:group_idle_partitions
        expr: |
          min by (job, prefix, group) (label_replace(
            label_replace(leasehold_group_idle_partitions, "group", "$1", "exported_group", "(.+)"),
            "prefix", "$1", "exported_prefix", "(.+)"
          ))

      # A restarted node may not know a key that everybody has left, so Prometheus remembers it for a day.
      # If no node shows the prefix, nothing is known, and LeaseholdNoMajority fires instead.
      # But one scrape during an election must not end the alert. The 20 s are too few to begin one.
      - alert: LeaseholdNoLeader
        expr: |
          max_over_time(leasehold:key_holders[1d])
            and on (job, prefix) last_over_time(leasehold:audited_keys[20s])
            unless on (job, key) leasehold:key_holders > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "nobody holds {{ $labels.key }} in {{ $labels.job }}"

      # A standby has time to restart.
      - alert: LeaseholdNoStandby
        expr: |
          max by (job, key) (label_replace(leasehold_key_waiters, "key", "$1", "exported_key", "(.+)")) == 0
            and on (job, key) leasehold:key_holders > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "nobody waits to take {{ $labels.key }} over in {{ $labels.job }}"

      # A deployment of three candidates and a switch-over make four changes.
      # This rule looks back, so it can go on firing while the cluster has no majority.
      - alert: LeaseholdUnstableLeader
        expr: |
          max by (job, key) (
            label_replace(increase(leasehold_key_grants_total[10m]), "key", "$1", "exported_key", "(.+)")
          ) > 5.5
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.key }} in {{ $labels.job }} had about {{ printf "%.0f" $value }} holders in 10 minutes'

      - alert: LeaseholdIdlePartition
        expr: |
          max_over_time(leasehold:group_idle_partitions[1d])
            and on (job, prefix) last_over_time(leasehold:audited_keys[20s])
            unless on (job, group) leasehold:group_idle_partitions == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the group {{ $labels.group }} in {{ $labels.job }} has partitions without a worker"

      # The metric outlasts the last failure by a minute, so one or two failures raise no alert.
      - alert: LeaseholdFailingPartition
        expr: |
          max by (job, group) (label_replace(leasehold_group_failing_partitions, "group", "$1", "exported_group", "(.+)")) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "the work of {{ $value }} partitions of the group {{ $labels.group }} in {{ $labels.job }} keeps failing"

      - alert: LeaseholdUnwatchedKeys
        expr: leasehold:audited_keys == 0 or leasehold:audited_keys >= 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the audited prefix {{ $labels.prefix }} in {{ $labels.job }} has {{ if eq $value 0.0 }}no keys{{ else }}too many keys to watch them all{{ end }}"
