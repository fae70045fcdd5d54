//! The page of the HTTP port in Chromium, during handoffs and without a quorum.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use flaredb::server::node::Node;
use serde_json::{Value, json};
use test_support::resp::connect;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::http::{config, get, rendered, report};
use crate::support::monitored::Monitored;
use crate::support::node::retry_at;

#[test]
fn every_view_follows_slot_ownership() {
    let directory = test_support::temp_dir();
    let config = config(directory.path(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let node = Node::start(&config).unwrap();
    let (addr, client) = (node.http_addr().unwrap(), config.nodes[0].client.literal());
    let admin = |words: &str| retry_at(client, &format!("FLARE.ADMIN {words}"));
    let state = || serde_json::from_str::<serde_json::Value>(&get(addr, "/v1/state").1).unwrap();
    admin("CREATE 3 1");
    admin("CREATE 4 1");
    admin("HANDOFF 1 100 199 3");
    wait_for("the slots move", || {
        let state = state();
        state["groups"][2]["slots"] == json!([[100, 199]]) && state["slots_in_transit"] == json!([])
    });
    // Group 5 never gets a leader, because node 9 is silent. This handoff keeps running.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    admin(&format!("NODE 9 1 {} -", silent.local_addr().unwrap()));
    admin("CREATE 5 1 9");
    admin("HANDOFF 2 16000 16383 5");
    wait_for("the handoff is listed", || state()["handoffs"][0]["to"] == 5);

    let state = state();
    let slots =
        |place: usize| ["slots", "first_slot", "last_slot"].map(|k| &state["groups"][place][k]);
    assert_eq!(json!(slots(0)), json!([[[0, 99], [200, 8191]], 0, 99]));
    assert_eq!(json!(slots(3)), json!([[], 1, 0]));
    assert_eq!(state["ok"], true, "a group without slots needs no leader");

    let run = |args: &[&str]| report(addr, args);
    let assert_has = |text: String, expected: &[&str]| {
        expected.iter().for_each(|part| assert!(text.contains(part), "no {part} in\n{text}"));
    };
    let metrics = ["flaredb_handoffs 1\n", "_slots_in_transit 0\n", "_cluster_groups 5\n"];
    assert_has(get(addr, "/metrics").1, &metrics);
    let info = [
        "group1:slots=0-99,leader=1,core=0,keys=0,ranges=0-99;200-8191\r",
        "group4:slots=none,",
        "handoff2:to=5,ranges=16000-16383,percent=",
    ];
    assert_has(connect(client).run("INFO groups handoffs").to_string(), &info);
    assert_has(run(&["status"]), &["group 2 -> 5: copying", "group 5 (slots none) has no leader"]);
    let top = ["handoff group 2 -> 5", "slots 16000-16383", "0-99,200-8191"];
    assert_has(run(&["top", "--once", "--every", "50ms"]), &top);
    match rendered(addr) {
        None => test_support::skip("chromium is not installed"),
        Some(page) => assert_has(page, &["<td>0–99, 200–8191</td>", "<td>2 → 5</td>"]),
    }
    node.shutdown();
}

#[test]
fn the_page_names_the_cluster_and_its_hosts_and_an_autopilot_without_a_quorum() {
    let mut nodes = Monitored::start(Cluster::prepare("orders").with_groups(1), &[]);
    nodes.cluster.retry_admin(1, "autopilot on");
    // Node 1 learns the name from node 2 itself.
    let (command, client) = (nodes.command(2), nodes.cluster.client(2));
    let path = command.get_args().last().unwrap();
    let named = format!("localhost:{}", client.port());
    let text = std::fs::read_to_string(path).unwrap().replace(&client.to_string(), &named);
    std::fs::write(path, text).unwrap();
    nodes.cluster.kill(2);
    nodes.cluster.run(2, command);

    let state = |nodes: &Monitored| -> Value {
        serde_json::from_str(&nodes.get(1, "/v1/state").1).unwrap_or_default()
    };
    wait_for("the state has the name, and an autopilot that is on", || {
        let state = state(&nodes);
        state["nodes"][1]["hostname"] == "localhost"
            && state["autopilot"]["enabled"] == true
            && state["autopilot"]["group_without_quorum"].is_null()
    });
    [2, 3].into_iter().for_each(|node| nodes.cluster.kill(node));
    wait_for("the quorum is lost", || state(&nodes)["autopilot"]["group_without_quorum"] == 1);
    let Some(page) = rendered(nodes.http[0]) else {
        return test_support::skip("chromium is not installed");
    };
    let autopilot = ">unavailable: it changes nothing until group 1 has a quorum";
    for part in [">cluster orders, node 1<", "2 (localhost, ", autopilot] {
        assert!(page.contains(part), "{part}: {page}");
    }
}
