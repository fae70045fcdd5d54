//! Leases across changes of the leader.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

/// etcd 3.4 restarts every lease at an election.
#[test]
fn lease_expires_although_the_leader_keeps_changing() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let granted = Instant::now();
    for (id, seconds) in [(6, 6), (600, 600)] {
        cluster.call(0, "lease/grant", &json!({ "ID": id, "TTL": seconds })).unwrap();
    }
    let mut changes = 0;
    wait_for("the lease expires", || {
        sleep(Duration::from_secs(2));
        // Each new leader has just restarted, and must have taken over its peers' timers.
        let [leader, next, _] = cluster.roles();
        cluster.kill(next);
        cluster.boot(next);
        cluster.wait_healthy(next);
        let target = json!({ "targetID": cluster.id(next) });
        changes +=
            u32::from(cluster.call(leader, "maintenance/transfer-leadership", &target).is_ok());
        cluster.ttl(next, 6) == Some(-1)
    });
    assert!(granted.elapsed() >= Duration::from_secs(6) && changes > 0);
    wait_for("the long lease has aged", || cluster.ttl(0, 600).is_some_and(|ttl| ttl <= 596));
    println!("expired after {:?} and {changes} leader changes", granted.elapsed());
}
