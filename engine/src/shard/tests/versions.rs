//! Nodes of two versions, as there are while a cluster is upgraded.

use super::*;

impl Cluster {
    /// Sets a node's command version, and informs the other nodes.
    fn set_version(&mut self, place: usize, version: u8) {
        self.members[place].shard.ctx.limits.command_version = version;
        let id = NodeId(place as u64 + 1);
        for other in self.members.iter().filter(|member| member.shard.ctx.node != id) {
            other.shard.ctx.view.note_command_version(id, version);
        }
    }
}

#[test]
fn a_command_waits_until_all_members_understand_it() {
    let mut cluster = Cluster::led();
    for (ticket, version) in [(200, 0), (201, 1)] {
        (0..2).for_each(|place| cluster.set_version(place, 1));
        cluster.set_version(2, version);
        cluster.write(0, 1 + u64::from(version));
        cluster.write(0, ticket);
        cluster.settle();
    }
    let node = NodeId(3);
    assert_eq!(cluster.outcome(0, 200), Some(&Err(RequestError::TooNew { node })));
    assert!(matches!(cluster.outcome(0, 201), Some(Ok(_))));
    cluster.pass(30);
    cluster.assert_equal_journals(&[1, 2, 201]);
}

#[test]
fn a_replica_stops_before_what_it_does_not_understand_and_goes_on_when_it_does() {
    let mut cluster = Cluster::led();
    // No node has connected to the third one since startup, so it may be permanently gone.
    (0..2).for_each(|place| cluster.set_version(place, 1));
    for ticket in [1, 2, 200, 3] {
        cluster.write(0, ticket);
    }
    cluster.pass(30);
    for ticket in [1, 2, 200, 3] {
        assert!(matches!(cluster.outcome(0, ticket), Some(Ok(_))), "{ticket}");
    }
    let applied = |cluster: &Cluster, place: usize| {
        cluster.members[place].journal.borrow().iter().map(|command| command[0]).collect::<Vec<_>>()
    };
    assert_eq!((applied(&cluster, 1), applied(&cluster, 2)), (vec![1, 2, 200, 3], vec![1, 2]));
    // The same version stops at the same entry, and a newer version continues.
    cluster.restart(2);
    cluster.pass(30);
    assert_eq!(applied(&cluster, 2), [1, 2]);
    assert!(cluster.members[2].shard.ctx.replicas.iter().all(|replica| replica.stopped));
    cluster.restart(2);
    cluster.set_version(2, 1);
    cluster.pass(30);
    cluster.assert_equal_journals(&[1, 2, 200, 3]);
}
