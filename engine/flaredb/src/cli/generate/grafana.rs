//! The Grafana dashboard: rows of key panels, and a collapsed row of the other core metrics.

use engine::{MetricInfo, ShardMetrics};
use serde_json::{Value, json};

/// Panels side by side on Grafana's grid of 24 columns.
const PER_ROW: usize = 3;
/// The height of a panel, in grid rows.
const HEIGHT: usize = 7;
/// Selects the nodes chosen in the dashboard.
const SELECTOR: &str =
    r#"{job=~"$job",namespace=~"$namespace",cluster=~"$cluster",instance=~"$instance"}"#;
/// The target labels that identify a node. As in the alert rules, all but the last are its cluster.
const NODE: &str = "job, namespace, cluster, instance";

/// Returns the dashboard, for a Prometheus data source.
pub(super) fn dashboard() -> Value {
    let rows = [("Health", health()), ("Redundancy", redundancy())];
    let rows = rows.into_iter().chain([("Clients", clients()), ("Writes", writes())]);
    let rows = rows.chain([("Disk and memory", space()), ("Slot handoffs", handoffs())]);
    let rows = rows.chain([("Cross-slot transactions", transactions())]);
    let (mut panels, mut top) = (Vec::new(), 0);
    for (title, row) in rows {
        panels.push(heading(title, top));
        panels.extend(placed(row, top + 1));
        top += 1 + HEIGHT;
    }
    let shown = json!(panels).to_string();
    let is_left = |info: &MetricInfo| !shown.contains(&format!("{}{{", name(info)));
    let mut rest = heading("Other metrics, by core", top);
    rest["collapsed"] = true.into();
    rest["panels"] = placed(ShardMetrics::infos().filter(is_left).map(plain), top + 1).into();
    panels.push(rest);
    json!({
        "title": "FlareDB",
        "uid": "flaredb",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": { "from": "now-30m", "to": "now" },
        "templating": { "list": variables() },
        "panels": panels,
    })
}

/// Returns the dashboard's menus. Each offers the values that match the choices before it.
fn variables() -> Vec<Value> {
    let mut variables =
        vec![json!({ "name": "source", "type": "datasource", "query": "prometheus" })];
    let mut chosen = Vec::<String>::new();
    for label in NODE.split(", ") {
        let query = format!("label_values(flaredb_slots_served{{{}}}, {label})", chosen.join(","));
        variables.push(json!({
            "name": label,
            "type": "query",
            "datasource": { "type": "prometheus", "uid": "$source" },
            "query": query,
            "refresh": 1,
            "includeAll": true,
            // It also matches targets without the label.
            "allValue": ".*",
            "multi": true,
            "current": { "text": "All", "value": "$__all" },
        }));
        chosen.push(format!("{label}=~\"${label}\""));
    }
    variables
}

fn health() -> Vec<Value> {
    let led = "Groups led by each node. A total below the group count means missing leaders.";
    let faults = "Check the node's log if any value is above zero.";
    let peers = "1 if every core is connected to the peer, 0 if any connection is down.";
    let up = format!("min by ({NODE}, peer) (flaredb_peer_up{SELECTOR})");
    let failures = [
        ("groups stopped", sum("groups_faulted")),
        ("snapshots failing", sum("snapshots_failing")),
        ("disk full", sum("disk_full")),
        ("memory full", sum("memory_full")),
        ("cores failed", sum("failed")),
    ];
    vec![
        panel("Groups led", led, "short", &[("", sum("groups_led"))]),
        panel("Faults", faults, "short", &failures),
        panel("Peer connections", peers, "short", &[("to {{peer}}", up)]),
    ]
}

fn redundancy() -> Vec<Value> {
    let degraded = "Groups with a voter that does not work. `flaredb status` names them.";
    let lost = "Groups whose working voters are not a majority.";
    let local = "Groups in which the node is a voter whose replica does not work.";
    vec![
        panel(
            "Under-replicated groups",
            degraded,
            "short",
            &[("", sum("groups_under_replicated"))],
        ),
        panel("Groups without quorum", lost, "short", &[("", sum("groups_without_quorum"))]),
        panel("Unhealthy replicas", local, "short", &[("", sum("replicas_unhealthy"))]),
    ]
}

fn clients() -> Vec<Value> {
    let refused = "Error replies (usually client errors), and rejections due to node limits.";
    let refusals = [
        ("errors", rate("error_replies")),
        ("overloaded", rate("requests_refused")),
        ("connections", rate("connections_refused")),
    ];
    vec![
        panel("Commands", "Client commands per second.", "ops", &[("", rate("commands"))]),
        panel("Connections", "Open client connections.", "short", &[("", sum("connections"))]),
        panel("Errors and rejections", refused, "ops", &refusals),
    ]
}

fn writes() -> Vec<Value> {
    let stage = |stage: &str| {
        [("p50", 0.5), ("p99", 0.99)].map(|(legend, part)| {
            let chosen = SELECTOR.replace('}', &format!(",stage=\"{stage}\"}}"));
            let times = format!("rate(flaredb_stage_seconds_bucket{chosen}[$__rate_interval])");
            (legend, format!("histogram_quantile({part}, sum by ({NODE}, le) ({times}))"))
        })
    };
    let commit = "Time from a proposal until it is durable on a majority of replicas.";
    let wal = "Time until a WAL write is durable.";
    let elections = "Expected at startup and on transfers; otherwise check nodes and network.";
    vec![
        panel("Commit latency", commit, "s", &stage("commit")),
        panel("WAL write latency", wal, "s", &stage("wal")),
        panel("Elections", elections, "ops", &[("", rate("elections_won"))]),
    ]
}

fn space() -> Vec<Value> {
    let memory = "Memory used by keys (limited by memory_bytes_max) and by the whole process.";
    let memories = [
        ("keys", sum("memory_bytes")),
        ("limit", sum("memory_limit_bytes") + " > 0"),
        ("process", sum("resident_bytes")),
    ];
    let kept = "Bytes of live entries in the WAL.";
    vec![
        panel("Memory", memory, "bytes", &memories),
        panel("WAL throughput", "WAL bytes written per second.", "Bps", &[("", rate("wal_bytes"))]),
        panel("WAL live size", kept, "bytes", &[("", sum("wal_live_bytes"))]),
    ]
}

fn transactions() -> Vec<Value> {
    let open = "Transactions whose coordinator has a replica on the node.";
    let blocked = "Transactions that make no progress, usually because a group has no quorum.";
    let locked = "Keys that transactions have locked or wait for.";
    vec![
        panel("Open transactions", open, "short", &[("", sum("transactions_open"))]),
        panel("Blocked transactions", blocked, "short", &[("", sum("transactions_blocked"))]),
        panel("Locked keys", locked, "short", &[("", sum("locked_keys"))]),
    ]
}

fn handoffs() -> Vec<Value> {
    let running = "Handoffs from groups that the node leads, and the cluster's group count.";
    let counts = [
        ("running", sum("handoffs")),
        ("throttling writes", sum("handoffs_throttled")),
        ("groups", sum("cluster_groups")),
    ];
    let copied = "Bytes copied by running handoffs. A flat line above zero is a stalled handoff.";
    let transit = "Slots between two groups. Their commands wait, normally for milliseconds.";
    vec![
        panel("Handoffs and groups", running, "short", &counts),
        panel("Handoff progress", copied, "bytes", &[("", sum("handoff_copied_bytes"))]),
        panel("Slots in transit", transit, "short", &[("", sum("slots_in_transit"))]),
    ]
}

/// Returns a panel with one line per core, because maxima and enumerations cannot be summed.
fn plain(info: MetricInfo) -> Value {
    let series = name(&info) + SELECTOR;
    let (query, unit) = match info.is_gauge() {
        true => (series, "short"),
        false => (format!("rate({series}[$__rate_interval])"), "ops"),
    };
    panel(
        &info.exported_name().trim_end_matches("_total").replace('_', " "),
        info.help.trim(),
        unit,
        &[("core {{core}}", query)],
    )
}

fn name(info: &MetricInfo) -> String {
    format!("flaredb_{}", info.exported_name())
}

fn sum(gauge: &str) -> String {
    format!("sum by ({NODE}) (flaredb_{gauge}{SELECTOR})")
}

fn rate(counter: &str) -> String {
    format!("sum by ({NODE}) (rate(flaredb_{counter}_total{SELECTOR}[$__rate_interval]))")
}

/// A panel with a line for each node and query; the queries are told apart by their legends.
fn panel(title: &str, help: &str, unit: &str, queries: &[(&str, String)]) -> Value {
    let source = json!({ "type": "prometheus", "uid": "$source" });
    let target = |(number, (legend, query)): (usize, &(&str, String))| {
        json!({
            "refId": format!("Q{number}"),
            "datasource": source,
            "expr": query,
            "legendFormat": format!("{{{{instance}}}} {legend}").trim_end(),
        })
    };
    json!({
        "type": "timeseries",
        "title": title,
        "description": help,
        "datasource": source,
        "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
        "targets": queries.iter().enumerate().map(target).collect::<Vec<_>>(),
    })
}

fn heading(title: &str, top: usize) -> Value {
    let place = json!({ "w": 24, "h": 1, "x": 0, "y": top });
    json!({ "type": "row", "title": title, "collapsed": false, "gridPos": place, "panels": [] })
}

/// These panels side by side, from this line of the grid on.
fn placed(panels: impl IntoIterator<Item = Value>, top: usize) -> Vec<Value> {
    let width = 24 / PER_ROW;
    let place = |(number, mut panel): (usize, Value)| {
        let (x, y) = (number % PER_ROW * width, top + number / PER_ROW * HEIGHT);
        panel["gridPos"] = json!({ "w": width, "h": HEIGHT, "x": x, "y": y });
        panel
    };
    panels.into_iter().enumerate().map(place).collect()
}
