//! Linearizable reads on node 3, a follower.

use super::*;
use crate::api::cut::follower_read;
use crate::api::slice::SliceLength;

#[test]
fn groups_take_turns_when_a_slice_ends() {
    const OTHER: GroupId = GroupId(2);
    let mut cluster = forward::connected();
    cluster.add_group(OTHER);
    cluster.pass(30);
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.ctx.limits.slice = SliceLength::Steps(1);
    for (group, ticket) in (0..10).map(|ticket| (GROUP, ticket)).chain([(OTHER, 10)]) {
        let (address, op) = follower_read(group, &[], &shard.ctx.view);
        shard.request(Request::new(address, op, caller(ticket, false)), world);
    }
    let served = |cluster: &Cluster| cluster.members[2].world.outcomes.len();
    for _ in 0..20 {
        if served(&cluster) < 2 {
            cluster.turn_all();
        }
    }
    assert_eq!((served(&cluster), cluster.outcome(2, 10)), (2, Some(&Ok(vec![0].into()))));
    cluster.settle();
    assert_eq!(served(&cluster), 11);
}

#[test]
fn a_read_under_a_lease_waits_for_a_conflicting_entry() {
    let mut cluster = forward::with_leases();
    let read = |cluster: &mut Cluster, ticket| {
        let Member { shard, world, .. } = &mut cluster.members[2];
        let (address, op) = follower_read(GROUP, &[], &shard.ctx.view);
        shard.request(Request::new(address, op, caller(ticket, false)), world);
        cluster.pass(3);
        cluster.members[2].shard.ctx.metrics.leases().local_reads_delayed.read()
    };
    assert_eq!(read(&mut cluster, 1), 0, "the first read only asks for the lease");
    // Node 3 has the entry, but does not know that it is committed.
    cluster.write(0, 2);
    cluster.turn_all();
    assert_eq!(read(&mut cluster, 3), 1);
    cluster.pass(20);
    assert!(matches!(cluster.outcome(2, 3), Some(Ok(_))));
}
