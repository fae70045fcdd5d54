//! Data loss: a replica that has lost acknowledged entries elects no candidate that may lack them.

use super::cluster::Cluster;

/// Nodes 1 and 2 have three writes, node 3 none of them.
fn with_one_behind() -> Cluster {
    let mut cluster = Cluster::led();
    cluster.pass(20);
    cluster.disconnect = Some(2);
    for ticket in 1..=3 {
        cluster.write(0, ticket);
        cluster.settle();
        assert!(matches!(cluster.outcome(0, ticket), Some(Ok(_))));
    }
    cluster
}

#[test]
fn an_empty_disk_elects_nobody_who_is_behind() {
    let mut cluster = with_one_behind();
    cluster.disconnect = Some(0);
    cluster.wipe(1);
    cluster.pass(1000);
    assert_eq!(cluster.leader(), None, "one has forgotten, the other never heard");
    // This still holds after another crash.
    cluster.restart(1);
    cluster.pass(500);
    assert_eq!(cluster.leader(), None);
    cluster.disconnect = None;
    cluster.pass(500);
    cluster.assert_equal_journals(&[1, 2, 3]);
    // It has caught up, so its vote counts again.
    cluster.restart(1);
    cluster.disconnect = Some(0);
    cluster.pass(500);
    assert!(cluster.leader().is_some());
}

#[test]
fn a_log_that_lost_its_end_stops_for_good() {
    let mut cluster = with_one_behind();
    cluster.members[1].world.log.lose_after(2);
    cluster.restart(1);
    cluster.pass(20);
    assert!(cluster.members[1].shard.ctx.replicas.iter().all(|replica| replica.stopped));
    cluster.disconnect = Some(0);
    cluster.restart(1);
    cluster.pass(1000);
    assert_eq!(cluster.leader(), None, "a start has changed nothing");
    cluster.disconnect = None;
    cluster.pass(500);
    cluster.write(0, 4);
    cluster.settle();
    assert!(matches!(cluster.outcome(0, 4), Some(Ok(_))), "the others go on");
}
