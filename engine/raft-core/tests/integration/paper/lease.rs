//! Chapter 6.4.1: reads under a lease. Election timeout 10 ticks, heartbeats every 2, lease 8.

use raft_core::{
    ConfChange, ConfStep, Config, Index, NodeId, RaftCore, ReadOutcome, Role, Tick, Transition,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    LEASE, Solo, TIMEOUT, accepted, ask_pre_vote, ask_transfer_vote, ask_vote, config, disk_with,
    heartbeat, heartbeat_reply, leased, pre_vote, stale, timeout_now, vote,
};

/// An established leader of three voters.
fn leading() -> Solo {
    Solo::past_lease_guard(Disk::new(&[1, 2, 3])).established()
}

/// Ticks until a heartbeat is sent. Returns the tick and the round number.
fn next_heartbeat(s: &mut Solo) -> (u64, u64) {
    for _ in 0..TIMEOUT {
        s.ticks(1);
        for message in s.take_for(2) {
            if let raft_core::Message::Heartbeat(m) = message {
                return (s.core.now().0, m.round);
            }
        }
    }
    panic!("a leader sends heartbeats");
}

/// A leader with a lease, and the tick from which the lease counts.
fn with_lease() -> (Solo, u64) {
    let mut s = leading();
    let (at, round) = next_heartbeat(&mut s);
    s.step(2, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), Some(Tick(at + LEASE)));
    (s, at)
}

fn ready(index: u64) -> ReadOutcome {
    ReadOutcome::Ready { index: Index(index) }
}

/// 6.4.1: once a majority acknowledges a heartbeat round, the leader may assume for about an
/// election timeout that there is no other leader, and serves reads without a round trip.
#[test]
fn a_lease_answers_reads_at_once() {
    let (mut s, _) = with_lease();
    s.take();
    s.read(1);
    assert_eq!((s.take(), &s.reads[..]), (vec![], &[(1, ready(1))][..]));
}

/// 6.4.1: the lease starts when the heartbeat is sent, not when the reply arrives, because the
/// follower's period of rejecting votes can start that early.
#[test]
fn a_lease_counts_from_the_send_time() {
    let mut s = leading();
    let (at, round) = next_heartbeat(&mut s);
    s.ticks(5);
    s.step(3, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), Some(Tick(at + LEASE)));
    s.ticks(LEASE - 5);
    assert_eq!(s.core.lease_until(), None, "over at that tick");
}

/// 6.4.1: a reply to an older round does not extend the lease of a newer one, and a reply that
/// arrives too late gives no lease.
#[test]
fn late_replies_do_not_extend_the_lease() {
    let mut s = leading();
    let (_, first) = next_heartbeat(&mut s);
    let (second_at, second) = next_heartbeat(&mut s);
    s.step(2, heartbeat_reply(1, second));
    s.step(3, heartbeat_reply(1, first));
    s.step(3, heartbeat_reply(1, second));
    assert_eq!(s.core.lease_until(), Some(Tick(second_at + LEASE)));

    let mut s = leading();
    let (at, round) = next_heartbeat(&mut s);
    s.core.handle_time(Tick(at + LEASE));
    s.step(2, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), None);
}

/// 6.4.1: after the lease expires, reads need a heartbeat round again (6.4).
#[test]
fn a_read_needs_a_round_after_the_lease_expires() {
    let (mut s, at) = with_lease();
    s.core.handle_time(Tick(at + LEASE));
    s.turn();
    s.take();
    s.read(1);
    assert_eq!(s.reads, []);
    let asked = s.take_for(3);
    let [raft_core::Message::Heartbeat(m)] = &asked[..] else { panic!("{asked:?}") };
    s.step(3, heartbeat_reply(1, m.round));
    assert_eq!(s.reads, [(1, ready(1))]);
}

/// 6.4.1: a leader that was paused gets the current time first, and then has no lease.
#[test]
fn a_pause_ends_the_lease() {
    let (mut s, at) = with_lease();
    s.core.handle_time(Tick(at + 1000));
    s.assert_read_not_served();
    assert_eq!((s.core.lease_until(), s.core.role()), (None, Role::Follower));
}

impl Solo {
    /// Starts a read and asserts that it is not served yet.
    fn assert_read_not_served(&mut self) {
        let _ = self.core.handle_read(raft_core::ReadId(99));
        self.turn();
        assert_eq!(self.reads, []);
    }
}

/// 6.4: there is no lease and no read until a current-term entry is committed.
#[test]
fn no_lease_before_the_term_is_established() {
    let mut s = Solo::past_lease_guard(Disk::new(&[1, 2, 3]));
    s.elect();
    let (_, round) = next_heartbeat(&mut s);
    s.step(2, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), None);
    s.assert_read_not_served();
    s.step(2, accepted(1, 1));
    assert!(s.core.lease_until().is_some());
    s.turn();
    assert_eq!(s.reads, [(99, ready(1))]);
}

/// 6.4.1: leases depend on clocks, so they are off by default. A lease must be shorter than the
/// period in which followers reject votes.
#[test]
fn leases_are_off_unless_asked_for_and_shorter_than_the_timeout() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.ticks(2);
    s.step(2, heartbeat_reply(1, 0));
    assert_eq!(s.core.lease_until(), None);
    let bad = [
        Config { lease_ticks: TIMEOUT, ..config() },
        Config { lease_ticks: 5, check_quorum: false, ..config() },
    ];
    for config in bad {
        assert!(RaftCore::new(config, Disk::new(&[1, 2, 3])).is_err());
    }
}

/// 6.4.1 and 4.2.3: for an election timeout after a heartbeat, a follower neither votes nor
/// campaigns, even if it learns of a new term. The lease depends on that.
#[test]
fn a_lease_bound_follower_neither_votes_nor_campaigns() {
    let mut f = Solo::past_lease_guard(disk_with(&[1, 2, 3], &[1], 1));
    f.step(2, heartbeat(1, 1, 0));
    f.take();
    f.step(3, ask_vote(2, id(1, 1)));
    f.step(3, ask_pre_vote(2, id(1, 1)));
    assert_eq!((f.take(), f.term()), (vec![(3, pre_vote(1, 2, false))], 1));
    // It learns the term from another message and knows no leader in it, but is still bound.
    f.step(3, stale(5));
    f.step(3, ask_vote(5, id(1, 1)));
    assert_eq!(f.take(), [(3, vote(5, false))]);
    f.core.handle_campaign();
    f.turn();
    f.core.handle_campaign_at(f.core.now());
    f.ticks(TIMEOUT - 1);
    assert_eq!((f.core.role(), f.term()), (Role::Follower, 5));
    f.step(3, ask_vote(5, id(1, 1)));
    assert_eq!(f.take(), [(3, vote(5, false))], "to the last tick");
    f.ticks(1);
    f.take();
    f.step(3, ask_vote(9, id(1, 1)));
    assert_eq!(f.take(), [(3, vote(9, true))]);
}

/// 6.4.1: a restarted follower does not know its last leader contact, so it is bound for a full
/// election timeout.
#[test]
fn a_restarted_follower_is_lease_bound() {
    let mut f = Solo::on(leased(), disk_with(&[1, 2, 3], &[1], 1));
    f.step(3, ask_vote(2, id(1, 1)));
    f.step(3, ask_pre_vote(2, id(1, 1)));
    f.core.handle_campaign();
    f.turn();
    assert_eq!((f.take(), f.term()), (vec![(3, pre_vote(1, 2, false))], 1));
    f.core.handle_campaign_at(Tick(2 * TIMEOUT));
    f.ticks(TIMEOUT);
    f.step(3, ask_vote(2, id(1, 1)));
    assert_eq!(f.take(), [(3, vote(2, true))]);
}

/// 6.4.1: the leader withholds its vote too, since it is part of the lease's majority.
#[test]
fn a_leader_with_a_lease_grants_no_vote() {
    let (mut s, _) = with_lease();
    s.take();
    s.step(3, ask_vote(7, id(9, 9)));
    assert_eq!((s.take(), s.term(), s.core.role()), (vec![], 1, Role::Leader));
}

/// 6.4.1: a deposed leader has no lease.
#[test]
fn the_lease_ends_with_the_leadership() {
    let (mut s, _) = with_lease();
    s.step(3, stale(5));
    assert_eq!(s.core.lease_until(), None);
    assert!(s.core.handle_read(raft_core::ReadId(1)).is_err());
}

/// 6.4.1 with 3.10: a transfer target is elected without waiting, so the lease ends before
/// `TimeoutNow` is sent. That message may be delayed, so reads use heartbeat rounds for the rest of
/// the term.
#[test]
fn a_transfer_voids_the_lease_for_the_term() {
    let (mut s, _) = with_lease();
    s.core.handle_transfer(NodeId(2)).unwrap();
    assert_eq!(s.core.lease_until(), None, "before the request has left");
    s.turn();
    assert!(s.take_for(2).contains(&timeout_now(1)));
    for _ in 0..TIMEOUT {
        let (_, round) = next_heartbeat(&mut s);
        s.step(3, heartbeat_reply(1, round));
        assert_eq!(s.core.lease_until(), None);
    }
    assert_eq!(s.core.status().transfer, None);
    let (_, round) = next_heartbeat(&mut s);
    s.step(2, heartbeat_reply(1, round));
    s.step(3, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), None, "given up, and still without");
    s.read(1);
    assert_eq!(s.reads, []);
    let (_, round) = next_heartbeat(&mut s);
    s.step(3, heartbeat_reply(1, round));
    assert_eq!(s.reads, [(1, ready(1))]);
}

/// 6.4.1 with 3.10: a lagging target gets no `TimeoutNow` yet, so no early election is possible.
#[test]
fn the_lease_lasts_until_timeout_now_is_sent() {
    let (mut s, at) = with_lease();
    s.propose("a");
    s.transfer(2);
    assert_eq!(s.core.lease_until(), Some(Tick(at + LEASE)));
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.lease_until(), None);
}

/// 6.4.1 with 3.10: a voter bound by a lease votes for a transfer target, since the leader has
/// voided that lease.
#[test]
fn a_bound_voter_votes_for_the_successor() {
    let mut f = Solo::on(leased(), disk_with(&[1, 2, 3], &[1], 1));
    f.step(2, heartbeat(1, 1, 0));
    f.take();
    f.step(3, ask_transfer_vote(2, id(1, 1)));
    assert_eq!(f.take(), [(3, vote(2, true))]);
}

/// 6.4.1 with 4.3: in a joint configuration, the lease needs both majorities.
#[test]
fn a_joint_lease_needs_both_majorities() {
    let mut s = leading();
    let steps = [4, 5].map(|n| ConfStep::AddVoter(NodeId(n)));
    let steps = [&steps[..], &[2, 3].map(|n| ConfStep::Remove(NodeId(n)))].concat();
    s.change(&ConfChange::Steps { steps, transition: Transition::JointExplicit });
    s.step(2, accepted(1, 2));
    s.step(4, accepted(1, 2));
    let (at, round) = next_heartbeat(&mut s);
    s.step(2, heartbeat_reply(1, round));
    s.step(3, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), None, "the new ones may elect another");
    s.step(5, heartbeat_reply(1, round));
    assert_eq!(s.core.lease_until(), Some(Tick(at + LEASE)));
}
