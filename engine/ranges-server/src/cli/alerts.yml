# Prometheus alert rules for PROGRAM. List this file under `rule_files`, and scrape /metrics of each
# node in a job named "PROGRAM", with an operator's token as the `authorization`.
groups:
  - name: PROGRAM
    rules:
      - alert: NodeDown
        expr: up{job="PROGRAM"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not serve its metrics"
          description: Start the node, or check the scrape's token. Ranges may lose quorum if another node fails.
      - alert: RangesWithoutLeader
        expr: max by (job, namespace) (PREFIX_groups_without_leader) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} groups have no leader"
          description: Their keys are unavailable. Start the nodes that `PROGRAM status` lists as down.
      - alert: RangesUnderReplicated
        expr: max by (job, namespace) (PREFIX_groups_under_replicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} groups have a replica that does not work"
          description: "`PROGRAM status` names the replicas and their faults."
      - alert: DiskFull
        expr: max by (job, namespace, instance) (PREFIX_disk_full) == 1
        labels: { severity: critical }
        annotations:
          summary: "The data disk of {{ $labels.instance }} is full"
          description: Add space, or delete keys and run `PROGRAM admin reclaim-space`.
      - alert: DataCorrupt
        expr: PREFIX_database_corrupt == 1 or PREFIX_range_corrupt == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data"
          description: The node rebuilds it from the others. Check its disk, and its log.
      - alert: ReplicasDiverged
        expr: PREFIX_range_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "The replicas of range {{ $labels.range }} differ"
          description: The service is not deterministic, or was changed without a new version. See `PROGRAM status`.
      - alert: TimersOverdue
        expr: PREFIX_oldest_overdue_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A timer or message on {{ $labels.instance }} is {{ $value | humanizeDuration }} late"
          description: Its target is down or overloaded. `PROGRAM status` shows the backlog of each range.
      - alert: LogTimeAhead
        expr: PREFIX_log_time_ahead_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "New timers on {{ $labels.instance }} will be {{ $value | humanizeDuration }} late"
          description: The clocks were ahead, or are behind. Check NTP, and then run `PROGRAM admin repair-time`.
      - alert: CommandsFailed
        expr: max by (job, namespace) (PREFIX_range_failed_commands) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} commands of timers or messages have failed"
          description: They stay until a client discards them. `Client::failed_commands` lists them.
      - alert: ClientsRefused
        expr: >-
          rate(PREFIX_http_refusals_total[5m]) + rate(PREFIX_remote_refusals_total[5m])
          + rate(PREFIX_router_requests_overloaded_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests or connections per second"
          description: The node is at a limit, or clients have a wrong token.
      - alert: BackupMissing
        expr: max by (job, namespace) (PREFIX_backup_timestamp_seconds) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No running node has a scheduled backup
          description: Set `backup_dir`. If it is set, the nodes' logs give the cause.
      - alert: BackupOverdue
        expr: max by (job, namespace) (PREFIX_backup_age_seconds > 2 * PREFIX_backup_interval_seconds)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has had no backup for {{ $value | humanizeDuration }}"
          description: Scheduled backups are failing or slow. The nodes' logs give the cause.
      - alert: BackupsFailing
        expr: increase(PREFIX_backup_failures_total[1d]) > 3
        labels: { severity: warning }
        annotations:
          summary: "Scheduled backups fail on {{ $labels.instance }}"
          description: Other nodes take its turns, so it may have no recent backup. Its log gives the cause.
      - alert: CertificateExpiring
        expr: >-
          (PREFIX_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
          or (PREFIX_client_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days"
          description: New connections will then fail. Renew it; `PROGRAM status` names it and its date.
