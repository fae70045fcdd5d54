//! The dashboard for Grafana: what an operator looks at first, and the rest folded away.

use engine::{MetricInfo, ShardMetrics};
use serde_json::{Value, json};

/// Panels side by side on Grafana's grid of 24 columns.
const PER_ROW: usize = 3;
/// How high a panel is, in lines of that grid.
const HEIGHT: usize = 7;
/// The metrics of the nodes that are looked at.
const CHOSEN: &str = "{instance=~\"$instance\"}";

/// The whole dashboard, over what Prometheus reads from `/metrics`.
pub(super) fn dashboard() -> Value {
    let rows = [("Health", health()), ("Clients", clients()), ("Writes", writes())];
    let rows = rows.into_iter().chain([("Disk and memory", space())]);
    let (mut panels, mut top) = (Vec::new(), 0);
    for (title, row) in rows {
        panels.push(heading(title, top));
        panels.extend(placed(row, top + 1));
        top += 1 + HEIGHT;
    }
    let shown = json!(panels).to_string();
    let is_left = |info: &MetricInfo| !shown.contains(&format!("{}{{", name(info)));
    let mut rest = heading("Everything else, by core", top);
    rest["collapsed"] = true.into();
    rest["panels"] = placed(ShardMetrics::infos().filter(is_left).map(plain), top + 1).into();
    panels.push(rest);
    json!({
        "title": "FlareDB",
        "uid": "flaredb",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": { "from": "now-30m", "to": "now" },
        "templating": { "list": [
            { "name": "source", "type": "datasource", "query": "prometheus" },
            {
                "name": "instance",
                "type": "query",
                "datasource": { "type": "prometheus", "uid": "$source" },
                "query": "label_values(flaredb_turns_total, instance)",
                "includeAll": true,
                "multi": true,
                "current": { "text": "All", "value": "$__all" },
            },
        ] },
        "panels": panels,
    })
}

fn health() -> Vec<Value> {
    let led = "Together they are all groups: if some are missing, these have no leader.";
    let trouble = "Anything but zero needs a look at the log of the node.";
    let lanes = "Connections between the cores of two nodes: 0 is a node that cannot be reached.";
    let up = format!("min by (instance, peer) (flaredb_lane_up{CHOSEN})");
    let failures = [
        ("groups stopped", sum("groups_faulted")),
        ("disk full", sum("disk_full")),
        ("cores failed", sum("failed")),
    ];
    vec![
        panel("Groups led", led, "short", &[("", sum("groups_led"))]),
        panel("Trouble", trouble, "short", &failures),
        panel("Lanes up", lanes, "short", &[("to {{peer}}", up)]),
    ]
}

fn clients() -> Vec<Value> {
    let refused = "Errors are the clients' own as a rule; the others are limits of the node.";
    let refusals = [
        ("errors", rate("error_replies")),
        ("overloaded", rate("requests_refused")),
        ("connections", rate("connections_refused")),
    ];
    vec![
        panel("Commands", "Commands taken from clients.", "ops", &[("", rate("commands"))]),
        panel("Connections", "Clients connected.", "short", &[("", sum("connections"))]),
        panel("Refused", refused, "ops", &refusals),
    ]
}

fn writes() -> Vec<Value> {
    let stage = |stage: &str| {
        [("half below", 0.5), ("99 of 100 below", 0.99)].map(|(legend, part)| {
            let chosen = CHOSEN.replace('}', &format!(",stage=\"{stage}\"}}"));
            let times = format!("rate(flaredb_stage_seconds_bucket{chosen}[$__rate_interval])");
            (legend, format!("histogram_quantile({part}, sum by (instance, le) ({times}))"))
        })
    };
    let commit = "From a proposal until a majority has it on disk.";
    let wal = "How long a write to the log takes until it is durable.";
    let elections =
        "Groups that got another leader: some at a start, else a node or a network failed.";
    vec![
        panel("Time to commit", commit, "s", &stage("commit")),
        panel("Time of the disk", wal, "s", &stage("wal")),
        panel("Elections", elections, "ops", &[("", rate("elections_won"))]),
    ]
}

fn space() -> Vec<Value> {
    let memory = "Keys are what memory_bytes_max limits; the process needs more.";
    let memories = [("keys", sum("memory_bytes")), ("process", sum("resident_bytes"))];
    let kept = "Bytes of the log that are still wanted.";
    vec![
        panel("Memory", memory, "bytes", &memories),
        panel("Log written", "Bytes written to the log.", "Bps", &[("", rate("wal_bytes"))]),
        panel("Log kept", kept, "bytes", &[("", sum("wal_live_bytes"))]),
    ]
}

/// A metric as it is: a sum over cores would say nothing of a maximum or a choice.
fn plain(info: MetricInfo) -> Value {
    let series = name(&info) + CHOSEN;
    let (query, unit) = match info.is_gauge() {
        true => (series, "short"),
        false => (format!("rate({series}[$__rate_interval])"), "ops"),
    };
    panel(&info.name.replace('_', " "), info.help.trim(), unit, &[("core {{core}}", query)])
}

fn name(info: &MetricInfo) -> String {
    format!("flaredb_{}{}", info.name, if info.is_gauge() { "" } else { "_total" })
}

fn sum(gauge: &str) -> String {
    format!("sum by (instance) (flaredb_{gauge}{CHOSEN})")
}

fn rate(counter: &str) -> String {
    format!("sum by (instance) (rate(flaredb_{counter}_total{CHOSEN}[$__rate_interval]))")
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
