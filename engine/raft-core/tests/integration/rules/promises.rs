//! Read leases on every voter: withheld votes, commits that wait for holders, and read indexes.

use raft_core::{Bytes, ConfChange, ConfStep, Index, NodeId, ReadId, ReadOutcome, Role};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, accepted, append, append_entries, ask_transfer_vote, ask_vote, conf_entry, config,
    heartbeat, joint, members, timeout_now, vote,
};

const HOLDER: NodeId = NodeId(3);

/// A follower of node 2 in term 1, with one committed entry.
fn follower(voters: &[u64]) -> Solo {
    let mut s = Solo::new(voters);
    s.step(2, append(1, id(0, 0), 1, &[(1, 1)]));
    s.take();
    s
}

fn leader_with_holder() -> Solo {
    let mut s = Solo::new(&[1, 2, 3]).established();
    assert_eq!(s.core.add_lease_holder(HOLDER), Some(Index(1)));
    s
}

fn release(s: &mut Solo) {
    s.core.release_votes();
    s.turn();
}

fn read_index(s: &Solo, floor: u64, promised: &[u64]) -> Option<u64> {
    s.core.lease_read_index(Index(floor), |node| promised.contains(&node.0)).map(|index| index.0)
}

#[test]
fn a_withheld_vote_is_sent_once_at_its_release() {
    for request in [ask_vote, ask_transfer_vote] {
        let mut s = Solo::new(&[1, 2, 3]);
        s.core.withhold_votes();
        s.step(2, request(1, id(0, 0)));
        s.step(2, request(1, id(0, 0)));
        s.step(3, request(1, id(0, 0)));
        assert_eq!(s.take(), [(3, vote(1, false))]);
        assert!(s.core.has_withheld_vote());
        release(&mut s);
        release(&mut s);
        assert_eq!(s.take(), [(2, vote(1, true))]);
    }
}

#[test]
fn a_released_vote_still_waits_for_the_disk() {
    let mut s = Solo::new(&[1, 2, 3]);
    s.auto_sync = false;
    s.core.withhold_votes();
    s.step(2, ask_vote(1, id(0, 0)));
    release(&mut s);
    assert_eq!(s.take(), []);
    s.sync();
    s.turn();
    assert_eq!(s.take(), [(2, vote(1, true))]);
}

#[test]
fn a_withheld_vote_ends_with_its_term() {
    let mut s = Solo::new(&[1, 2, 3]);
    s.core.withhold_votes();
    s.step(2, ask_vote(1, id(0, 0)));
    s.step(3, heartbeat(2, 0, 1));
    s.take();
    assert!(!s.core.has_withheld_vote());
    release(&mut s);
    assert_eq!(s.take(), []);
}

#[test]
fn a_candidate_counts_its_own_vote_only_after_the_release() {
    for is_transfer in [false, true] {
        let mut s = follower(&[1, 2, 3]);
        s.core.withhold_votes();
        match is_transfer {
            true => s.step(2, timeout_now(1)),
            false => s.core.handle_campaign(),
        }
        s.turn();
        s.step(3, vote(2, true));
        assert_eq!(s.core.role(), Role::Candidate);
        release(&mut s);
        assert_eq!(s.core.role(), Role::Leader);
    }
}

#[test]
fn a_sole_voter_needs_no_release_and_no_promise() {
    let mut s = Solo::new(&[1]);
    s.core.withhold_votes();
    s.elect();
    assert_eq!(read_index(&s, 0, &[]), Some(1));
}

#[test]
fn only_an_established_leader_adds_holders_and_only_voters() {
    assert_eq!(follower(&[1, 2, 3]).core.add_lease_holder(HOLDER), None);
    assert_eq!(Solo::leader(&[1, 2, 3]).core.add_lease_holder(HOLDER), None);
    let mut s = Solo::on(config(), Disk::with_conf(members(&[1, 2], &[3]))).established();
    let floors = [1, 2, 3, 4].map(|node| s.core.add_lease_holder(NodeId(node)));
    assert_eq!(floors, [None, Some(Index(1)), None, None]);
}

#[test]
fn a_commit_waits_for_an_acknowledgement_a_receipt_or_the_end_of_the_promise() {
    let inputs: [fn(&mut Solo); 3] = [
        |s| s.step(3, accepted(1, 2)),
        |s| s.core.handle_holder_received(HOLDER, Index(2)),
        |s| s.core.remove_lease_holder(HOLDER),
    ];
    for input in inputs {
        let mut s = leader_with_holder();
        s.propose("a");
        s.step(2, accepted(1, 2));
        // A receipt beyond the log is ignored.
        s.core.handle_holder_received(HOLDER, Index(3));
        assert_eq!((s.core.quorum_index(), s.core.commit()), (Some(Index(2)), Index(1)));
        input(&mut s);
        assert_eq!(s.core.commit(), Index(2));
    }
}

#[test]
fn a_holder_that_has_left_the_group_still_blocks_commits() {
    let mut s = leader_with_holder();
    s.change(&ConfChange::new([ConfStep::Remove(HOLDER)]));
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.add_lease_holder(HOLDER), None);
    assert_eq!(s.core.commit(), Index(1));
    s.core.remove_lease_holder(HOLDER);
    assert_eq!((s.core.commit(), s.core.holder_index(HOLDER)), (Index(2), None));
}

#[test]
fn the_floor_covers_earlier_commits_and_receipts() {
    let mut s = Solo::new(&[1, 2, 3]).established();
    s.propose("a");
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.add_lease_holder(HOLDER), Some(Index(2)));
    s.propose("b");
    s.core.handle_holder_received(HOLDER, Index(3));
    assert_eq!(s.core.commit(), Index(2), "a receipt does not count toward the quorum");
    assert_eq!(s.core.add_lease_holder(HOLDER), Some(Index(3)));
}

#[test]
fn a_followers_read_index_covers_its_floor_and_its_acknowledgements() {
    let mut s = follower(&[1, 2, 3]);
    s.auto_sync = false;
    s.step(2, append(1, id(1, 1), 1, &[(1, 2)]));
    assert_eq!([1, 2, 3].map(|floor| read_index(&s, floor, &[2])), [Some(1), Some(2), None]);
    s.sync();
    assert_eq!(read_index(&s, 1, &[2]), Some(2));
    s.step(3, heartbeat(2, 1, 1));
    assert_eq!(s.core.lease_leader(), Some(NodeId(3)));
    assert_eq!((s.core.received_index(), read_index(&s, 1, &[2, 3])), (None, None));
}

#[test]
fn a_lease_needs_the_leader_and_a_quorum_of_each_configuration() {
    let s = follower(&[1, 2, 3, 4, 5]);
    assert_eq!(read_index(&s, 0, &[2]), None);
    assert_eq!(read_index(&s, 0, &[3, 4, 5]), None);
    assert_eq!(read_index(&s, 0, &[2, 5]), Some(1));

    let mut s = follower(&[1, 2, 3]);
    let change = conf_entry(1, 2, &joint(&[1, 2, 3], &[1, 4, 5]));
    s.step(2, append_entries(1, id(1, 1), 1, vec![change]));
    assert_eq!(read_index(&s, 0, &[2, 3]), None);
    assert_eq!(read_index(&s, 0, &[2, 4]), Some(2));
}

#[test]
fn a_leased_read_confirms_earlier_reads() {
    let mut s = Solo::new(&[1, 2, 3]).established();
    s.read(1);
    s.core.handle_leased_read(ReadId(2)).unwrap();
    s.turn();
    assert_eq!(s.reads, [1, 2].map(|read| (read, ReadOutcome::Ready { index: Index(1) })));
}

#[test]
fn cached_entries_returns_the_whole_range_or_nothing() {
    let cached = |s: &Solo, from, to| {
        let entries = s.core.cached_entries(Index(from), Index(to))?;
        Some(Vec::from_iter(entries.map(|entry| entry.id.index.0)))
    };
    let mut s = Solo::new(&[1, 2, 3]).established();
    s.propose("a");
    s.propose("b");
    // These two have not been polled yet.
    s.core.handle_proposal(Bytes::from_static(b"c")).unwrap();
    s.core.handle_proposal(Bytes::from_static(b"d")).unwrap();
    for from in 2..=5 {
        for to in from..=5 {
            assert_eq!(cached(&s, from, to), Some(Vec::from_iter(from..=to)));
        }
    }
    assert_eq!(cached(&s, 2, 6), None);
    assert_eq!(cached(&s.restart(), 2, 3), None);
}
