# Alerts for Prometheus: name this file under `rule_files`. Nodes are scraped at /metrics of the address that
# their setting `http` says.
groups:
  - name: flaredb
    rules:
      - alert: FlareDBSlotsWithoutLeader
        expr: (max(flaredb_slots_served) or vector(0)) < 16384
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} of 16384 slots can be read and written"
          description: >-
            Most replicas of some groups are down. `flaredb status` names the nodes that are missing: start them. If they are
            lost for good, `flaredb salvage` saves what the others hold.
      - alert: FlareDBDiskFull
        expr: max by (instance) (flaredb_disk_full) == 1
        labels: { severity: critical }
        annotations:
          summary: "the data disk of {{ $labels.instance }} is full"
          description: The node refuses writes, and goes on by itself when there is room.
      - alert: FlareDBCoreEnded
        expr: max by (instance, core) (flaredb_failed) == 1
        labels: { severity: critical }
        annotations:
          summary: "core {{ $labels.core }} of {{ $labels.instance }} has ended by itself"
          description: Its log or its ring has failed. The log of the node says why; start the node again when that is mended.
      - alert: FlareDBReplicaStopped
        expr: sum by (instance) (flaredb_groups_faulted) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} take part in nothing"
          description: >-
            One more lost node may cost their groups a majority. The log of the node says why: damage on its disk, or a program
            that is older than what the log holds.
      - alert: FlareDBNodesApart
        expr: min by (instance, peer) (flaredb_lane_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not reach node {{ $labels.peer }}"
          description: The other node is down, or the network between them is. One more lost node may cost groups a majority.
      - alert: FlareDBRefusesRequests
        expr: sum by (instance) (rate(flaredb_requests_refused_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} requests a second"
          description: Clients ask for more than the node can do. `flaredb top` shows what holds it up.
      - alert: FlareDBDiskSlow
        expr: >-
          sum by (instance) (rate(flaredb_wal_micros_total[5m])) / sum by (instance) (rate(flaredb_wal_writes_total[5m])) > 50000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "a durable write takes {{ $value | humanize }} microseconds on {{ $labels.instance }}"
          description: Every write of a client waits for that on most replicas. `flaredb selftest disk` measures the disk by itself.
