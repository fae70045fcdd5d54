# Prometheus alert rules for FlareDB. List this file under `rule_files`, and scrape /metrics at each
# node's `http` address.
#
# Targets with the same `job`, `namespace` and `cluster` labels are one cluster. The last two are optional.
groups:
  - name: flaredb
    rules:
      - alert: FlareDBSlotsWithoutLeader
        # A cluster that is down exports nothing. It is known from the past day, or from its targets.
        expr: >-
          (
          max by (job, namespace, cluster) (flaredb_slots_served)
          or 0 * max by (job, namespace, cluster) (max_over_time(flaredb_slots_served[1d]))
          or 0 * max by (job, namespace, cluster) (up{job="flaredb"})
          or 0 * (absent_over_time(flaredb_slots_served[1d]) unless on () up{job="flaredb"})
          ) < 16384
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Only {{ $value }} of 16384 slots are available"
          description: >-
            Some groups have lost quorum. Start the nodes that `flaredb status` lists as missing. If they are
            permanently lost, recover the data on the surviving nodes with `flaredb salvage`.
      - alert: FlareDBGroupsUnderReplicated
        expr: max by (job, namespace, cluster) (flaredb_groups_under_replicated) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} groups are under-replicated"
          description: >-
            They may lose quorum if another node fails or is stopped. `flaredb status` names the replicas and
            their faults.
      - alert: FlareDBReplicasUnhealthy
        expr: flaredb_replicas_unhealthy > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} do not work"
          description: >-
            The node's /readyz gives the reason. Rebuild missing or stopped replicas with
            `flaredb admin group add-replica`.
      - alert: FlareDBSlotsInTransit
        expr: flaredb_slots_in_transit > 0 and changes(flaredb_slots_in_transit[1m]) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} slots are stuck between two groups, as seen by {{ $labels.instance }}"
          description: >-
            The source of a handoff has released the slots, but the target does not serve them. Restore the quorum
            of both groups; `flaredb status` names them. The handoff then finishes by itself.
      - alert: FlareDBHandoffStalled
        expr: flaredb_handoffs > 0 and changes(flaredb_handoff_copied_bytes[2m]) == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "The slot handoffs on {{ $labels.instance }} make no progress"
          description: >-
            Check with `flaredb status` that the target group has a leader, or stop the handoff with
            `flaredb admin slots cancel`.
      - alert: FlareDBTransactionsBlocked
        expr: flaredb_transactions_blocked > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} cross-slot transactions are blocked on {{ $labels.instance }}"
          description: >-
            Their keys stay locked until the group that they wait for has a quorum again. `flaredb status` names
            that group. The transactions then finish by themselves.
      - alert: FlareDBDiskFull
        expr: max by (job, namespace, cluster, instance) (flaredb_disk_full) == 1
        labels: { severity: critical }
        annotations:
          summary: "The data disk of {{ $labels.instance }} is full"
          description: The node rejects writes. Free disk space and it resumes automatically.
      - alert: FlareDBMemoryFull
        expr: flaredb_memory_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has reached its memory limit"
          description: >-
            Its groups reject the writes that need more memory. Delete keys, raise `memory_bytes_max` or add nodes.
      - alert: FlareDBMemoryNearlyFull
        expr: flaredb_memory_used_percent >= 90
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value }}% of its memory limit"
          description: >-
            Writes fail with OOM at `memory_bytes_max`, and the kernel kills the node at its cgroup's limit. Delete keys,
            raise the limit or add nodes.
      - alert: FlareDBNoScheduledBackups
        expr: max by (job, namespace, cluster) (flaredb_backup_interval_seconds) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: No running node takes scheduled backups
          description: >-
            Set `backup_dir` on every node, so that backups continue when one is replaced. Remove this rule if
            you take them with `flaredb backup`.
      - alert: FlareDBBackupOverdue
        expr: flaredb_backup_age_seconds > 2 * flaredb_backup_interval_seconds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The newest backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: Scheduled backups are failing or slow. The node's log gives the cause.
      - alert: FlareDBCertificateExpiring
        expr: (flaredb_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            New connections fail after that. `flaredb status` names the certificate. Renew it, for example with
            `flaredb generate certs --renew`; the node reloads the files.
      - alert: FlareDBCoreEnded
        expr: max by (job, namespace, cluster, instance, core) (flaredb_failed) == 1
        labels: { severity: critical }
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} has failed"
          description: The core stopped after a WAL or io_uring failure. Fix the cause shown in the node's log, then restart the node.
      - alert: FlareDBReplicaStopped
        expr: sum by (job, namespace, cluster, instance) (flaredb_groups_faulted) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have stopped"
          description: >-
            Their groups may lose quorum if another node fails. Check the node's log for disk corruption, or for
            log entries that require a newer FlareDB version.
      - alert: FlareDBNodesApart
        expr: min by (job, namespace, cluster, instance, peer) (flaredb_peer_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}"
          description: The peer or the network path to it is down. Groups may lose quorum if another node fails.
      - alert: FlareDBNodeImpaired
        expr: max by (job, namespace, cluster, instance) (flaredb_impaired) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is much slower than its peers"
          description: Leaders avoid the node. `flaredb status` names the cause, such as its disk or packet loss.
      - alert: FlareDBRefusesRequests
        expr: sum by (job, namespace, cluster, instance) (rate(flaredb_requests_refused_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting {{ $value | humanize }} requests per second"
          description: The node is overloaded. Use `flaredb top` to find the bottleneck.
      - alert: FlareDBDiskCorruption
        expr: >-
          sum by (job, namespace, cluster, instance)
          (increase(flaredb_scrub_corruptions_total[1h]) + increase(flaredb_snapshots_replaced_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found corrupt WAL segments or snapshots"
          description: >-
            The node replaces the files named in its log. Check its disk. If the count keeps rising, a file
            cannot be replaced: move the node's replicas elsewhere before you restart it.
      - alert: FlareDBDiskSlow
        expr: >-
          sum by (job, namespace, cluster, instance) (rate(flaredb_wal_write_seconds_total[5m]))
          / sum by (job, namespace, cluster, instance) (rate(flaredb_wal_writes_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Mean WAL write latency is {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: Every client write waits for a WAL write on a majority of replicas. Measure the disk with `flaredb selftest disk`.
