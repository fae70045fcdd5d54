//! Nodes that run out of file descriptors.

use test_support::descriptors::Exhausted;
use test_support::resp::connect;

use crate::identity::{assert_keys, assert_no_replica_stopped, write_keys};
use crate::support::cluster::Cluster;

/// Enough to use up the spare WAL segments.
const WRITES_MAX: usize = 600;

#[test]
fn a_cluster_resumes_with_every_acknowledged_write() {
    let mut cluster = Cluster::prepare_small("example").with_standalone().started();
    write_keys(&cluster, "early");
    let (mut client, value) = (connect(cluster.standalone_addr(1)), "v".repeat(64 << 10));
    client.retry(&["SET", "first", "1"]);

    let exhausted = [1, 2, 3].map(|node| Exhausted::in_process(cluster.pid(node)));
    let mut set = |key: &usize| client.call(&["SET", &key.to_string(), &value]).unwrap();
    let acknowledged = (0..WRITES_MAX).take_while(|key| set(key).error_code().is_none()).count();
    (1..=3).for_each(|node| cluster.process(node).wait_for_output("Too many open files"));
    drop(exhausted);

    assert_keys(&cluster, "early");
    write_keys(&cluster, "later");
    assert_no_replica_stopped(&mut cluster, 1..=3);
    cluster.restart_all();
    assert_keys(&cluster, "later");
    let mut client = connect(cluster.standalone_addr(1));
    for key in 0..acknowledged {
        assert_eq!(client.retry(&["GET", &key.to_string()]).text(), value);
    }
}
