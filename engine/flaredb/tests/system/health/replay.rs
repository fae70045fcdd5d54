//! Readiness after a restart with a log of few entries that take long to apply.

use test_support::resp::connect;
use test_support::settings::scaled;

use super::*;

#[test]
fn a_node_is_not_ready_before_it_has_replayed_large_entries() {
    let entries = scaled(400);
    let mut cluster = Cluster::prepare("replay");
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (1, 1 << 30);
    let mut nodes = Monitored::start_single(cluster);
    let keys = Vec::from_iter((0..1000).map(|number| format!("{{tag}}{number:020}")));
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "value"]);
    let mset = Vec::from_iter(["MSET"].into_iter().chain(pairs));
    let mut connection = connect(nodes.cluster.client(1));
    (0..entries).for_each(|_| assert_eq!(connection.call(&mset).unwrap().text(), "OK"));

    nodes.cluster.kill(1);
    nodes.start_node(1);
    nodes.wait_until_ready(1);
    let applied = nodes.metric(1, "entries_applied_total{core=\"0\"}").unwrap();
    assert!(applied >= entries, "ready after {applied} of {entries} entries");
    assert_eq!(ask(nodes.cluster.client(1), &["GET", &keys[0]]).unwrap().text(), "value");
}
