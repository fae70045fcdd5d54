//! The HTTP port of a running node: its routes, and its page in a real browser.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use flaredb::server::node::Node;
use test_support::ports::address;
use test_support::wait::wait_for;

use crate::support::http::{config, console, get, get_as, rendered, report};
use crate::support::tools::{flaredb, flaredb_command};

/// Checks that every metric of the dashboard exists, and that all but gauges are shown as rates.
fn check_dashboard(metrics: &str) {
    let dashboard = flaredb(&["generate", "grafana"]).unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    let rows = dashboard["panels"].as_array().unwrap();
    let folded = rows.iter().filter_map(|row| row["panels"].as_array()).flatten();
    let targets = rows.iter().chain(folded).filter_map(|panel| panel["targets"].as_array());
    let mut count = 0;
    for query in targets.flatten().map(|target| target["expr"].as_str().unwrap()) {
        let start = query.find("flaredb_").unwrap();
        let name = query[start..].split('{').next().unwrap();
        let kind = metrics.lines().find_map(|line| {
            let metric = name.trim_end_matches("_bucket");
            line.strip_prefix(&format!("# TYPE {metric} "))
        });
        let kind = kind.unwrap_or_else(|| panic!("there is no {name}: {query}"));
        assert_eq!(query.contains("rate("), kind != "gauge", "{query}");
        count += 1;
    }
    assert!(count > 50);
}

/// Checks that every metric of the alert rules exists.
fn check_alerts(metrics: &str) {
    let alerts = flaredb(&["generate", "alerts"]).unwrap();
    let words = alerts.split(|c: char| !c.is_alphanumeric() && c != '_');
    let names: Vec<&str> = words.filter(|word| word.starts_with("flaredb_")).collect();
    // A single node has no peer connections.
    for name in names.iter().filter(|name| !name.starts_with("flaredb_peer_")) {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "there is no {name}");
    }
    assert!(names.len() > 6 && metrics.contains("flaredb_slots_served 16384"));
}

#[test]
fn a_node_shows_how_it_is() {
    let directory = test_support::temp_dir();
    let config = config(directory.path(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let node = Node::start(&config).unwrap();
    let addr = node.http_addr().expect("HTTP is configured");
    assert_eq!(get(addr, "/livez"), (200, "ok\n".into()));
    wait_for("the node is ready", || get(addr, "/readyz").0 == 200);
    assert_eq!(get(addr, "/nothing").0, 404);

    let (_, metrics) = get(addr, "/metrics");
    assert!(
        metrics.lines().any(|line| line == "flaredb_commands_total{core=\"0\"} 0"),
        "{metrics}"
    );
    assert!(metrics.contains("flaredb_groups_led{core=\"0\"} 2"));
    check_dashboard(&metrics);
    check_alerts(&metrics);

    // Scrapers may use a host name. The state needs an IP address, to prevent DNS rebinding.
    assert_eq!(get_as("node.example.org", addr, "/metrics").0, 200);
    let (status, refusal) = get_as("node.example.org", addr, "/v1/state");
    assert!(status == 403 && refusal.contains("IP address"), "{refusal}");
    let (_, state) = get(addr, "/v1/state");
    let state: serde_json::Value = serde_json::from_str(&state).unwrap();
    assert_eq!((&state["ok"], &state["node"]), (&true.into(), &1.into()));
    let groups = state["groups"].as_array().unwrap();
    assert_eq!(groups.len(), 2);
    assert_eq!((&groups[1]["last_slot"], &groups[1]["leader"]), (&16_383.into(), &1.into()));
    assert!(groups[0]["lag"].is_object(), "the leader reports the lag");

    let (code, status) = console(addr, &["status"]);
    assert!(status.starts_with("1 of 1 nodes reachable, 2 of 2 groups have a leader"), "{status}");
    assert_eq!(code, Some(0));
    let client = config.nodes[0].client.to_string();
    let mixed_up = flaredb_command(&["status", "--at", &client]).output();
    let printed = String::from_utf8(mixed_up.unwrap().stderr).unwrap();
    assert!(printed.contains("the client port is for `flaredb admin`"), "{printed}");
    let top = report(addr, &["top", "--once", "--every", "50ms"]);
    assert!(top.contains("8192-16383") && top.contains("WAL writes/s"), "{top}");
    let json = report(addr, &["top", "--once", "--json", "--every", "50ms"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["nodes"][0]["cores"][0]["groups_led"], 2);
    let unused = address().to_string();
    let (code, status) = console(addr, &["status", "--at", &unused]);
    assert!(code == Some(1) && status.contains(&format!("no reply from {unused}")), "{status}");

    match rendered(addr) {
        None => test_support::skip("chromium is not installed"),
        Some(page) => {
            assert!(page.contains("all slots available"), "{page}");
            assert!(page.contains("8192–16383"), "the table of groups is filled: {page}");
            for part in [">up</div>", ">off: the replicas", "backup schedule</div>"] {
                assert!(page.contains(part), "{part}: {page}");
            }
        }
    }

    node.shutdown();
    // A child that another test is starting may still have the listener.
    wait_for("the port is closed", || TcpStream::connect(addr).is_err());
}

#[test]
fn a_taken_http_port_is_told_before_anything_runs() {
    let directory = test_support::temp_dir();
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let error = Node::start(&config(directory.path(), taken.local_addr().unwrap())).unwrap_err();
    assert!(error.to_string().contains("already in use"), "{error}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}
