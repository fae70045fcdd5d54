# Prometheus alert rules for ChainFire. List this file under `rule_files`, and scrape /metrics at
# each member's client address.
groups:
  - name: chainfire
    rules:
      - alert: ChainFireRedundancyReduced
        expr: chainfire_voters_healthy < chainfire_voters
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} finds only {{ $value }} healthy voters"
          description: "`etcdctl endpoint status` and /readyz?verbose name each voter and the cause."
      - alert: ChainFireCertificateExpiring
        expr: (chainfire_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            New connections will then fail. `etcdctl endpoint status` names the certificate. Replace
            its files; the member reloads them.
      - alert: ChainFireBackupOverdue
        # An empty store is not backed up.
        expr: >-
          time() - chainfire_backup_last_success_timestamp_seconds > 2 * (chainfire_backup_interval_seconds > 0)
          and etcd_mvcc_db_total_size_in_bytes > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no recent backup"
          description: Its log has the cause, in the warning `scheduled backup failed`.
