//! A replica whose time slices end after every step.

use engine::{ApplyBatch, Entry, GroupId, Replies, StateMachine};

use crate::common::Host;

/// Applies the log of a group to a new replica. Returns the most slices that one entry took.
fn replay_in_slices(host: &Host, index: usize) -> usize {
    let mut replica = host.server.state_machine(GroupId(index as u64 + 1), 7);
    let (mut replies, mut most) = (Replies::default(), 0);
    for (id, command) in &host.logs[index] {
        let entries = [Entry::command(*id, command.clone())];
        let slices = (1..1000).find(|_| {
            let mut batch = ApplyBatch::with_one_step(&entries, &mut replies);
            replica.apply(&mut batch);
            batch.remaining() == 0
        });
        most = usize::max(most, slices.expect("the entry ends"));
    }
    assert_eq!(replica.digest(), host.groups[index].digest());
    most
}

#[test]
fn a_large_hash_moves_between_groups_over_several_slices() {
    for command in ["RENAME bar foo", "COPY bar foo"] {
        let mut host = Host::new(2);
        let mut client = host.connect_standalone();
        let pairs = Vec::from_iter((0..4000).map(|n| format!("{n} v"))).join(" ");
        assert_eq!(client.text(&mut host, &format!("HSET bar {pairs}")), ":4000");
        client.text(&mut host, command);
        assert_eq!(client.text(&mut host, "HLEN foo"), ":4000");
        let slices = [0, 1].map(|index| replay_in_slices(&host, index));
        assert!(slices.iter().all(|count| *count >= 4), "{command} took {slices:?} slices");
    }
}
