# Input of `promtool test rules`.
rule_files: [alerts.yml]
tests:
  - name: a healthy cluster hides no other
    interval: 1m
    input_series:
      - { series: 'flaredb_slots_served{job="a",instance="1"}', values: 16384x20 }
      - { series: 'flaredb_slots_served{job="a",instance="2"}', values: 16384 stale }
      - { series: 'flaredb_slots_served{job="b"}', values: 16384 stale }
      - { series: 'flaredb_slots_served{job="a",namespace="c"}', values: 8192x20 }
      - { series: 'up{job="flaredb",cluster="d"}', values: 0x20 }
      - { series: 'up{job="other"}', values: 0x20 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="FlareDBSlotsWithoutLeader",job="b"}', value: 1 }
          - { labels: '{alertname="FlareDBSlotsWithoutLeader",job="a",namespace="c"}', value: 1 }
          - { labels: '{alertname="FlareDBSlotsWithoutLeader",job="flaredb",cluster="d"}', value: 1 }
  - name: nodes of two clusters have the same name
    interval: 1m
    input_series:
      - { series: 'flaredb_slots_served{cluster="a"}', values: 16384x20 }
      - { series: 'flaredb_groups_under_replicated{cluster="a",instance="1"}', values: 2x20 }
      - { series: 'flaredb_disk_full{cluster="a",instance="1",core="0"}', values: 0x20 }
      - { series: 'flaredb_disk_full{cluster="b",instance="1",core="0"}', values: 1x20 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="FlareDBGroupsUnderReplicated",cluster="a"}', value: 1 }
          - { labels: '{alertname="FlareDBDiskFull",cluster="b",instance="1"}', value: 1 }
  - name: a certificate ends tomorrow
    interval: 1m
    input_series:
      - { series: 'flaredb_slots_served{cluster="a"}', values: 16384x20 }
      - { series: 'flaredb_certificate_expiry_timestamp_seconds{instance="1"}', values: 86400x20 }
      - { series: 'flaredb_certificate_expiry_timestamp_seconds{instance="2"}', values: 8640000x20 }
      - { series: 'flaredb_certificate_expiry_timestamp_seconds{instance="3"}', values: 0x20 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="FlareDBCertificateExpiring",instance="1"}', value: 1 }
  - name: the only node that takes backups is replaced
    interval: 1m
    input_series:
      - { series: 'flaredb_slots_served{cluster="a"}', values: 16384x20 }
      - { series: 'flaredb_backup_interval_seconds{cluster="a",instance="1"}', values: 3600 0x19 }
      - { series: 'flaredb_backup_interval_seconds{cluster="b",instance="1"}', values: 3600x20 }
      - { series: 'flaredb_backup_interval_seconds{cluster="b",instance="2"}', values: 0x20 }
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="FlareDBNoScheduledBackups",cluster="a"}', value: 1 }
  - name: nothing is scraped
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="FlareDBSlotsWithoutLeader"}', value: 1 }
