//! Quiesced leaders and followers.

use raft_core::{Message, NodeId, Reach, Role, Seen, Term, Tick};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    LEASE, Solo, TIMEOUT, accepted, append, ask_pre_vote, ask_vote, heartbeat, heartbeat_reply,
    leased,
};

/// A replica that has run long enough not to be bound by a lease from before its start.
fn past_lease_guard() -> Solo {
    let mut s = Solo::on(leased(), Disk::new(&[1, 2, 3]));
    s.core.allow_sleep();
    s.core.handle_campaign_at(Tick(2 * TIMEOUT));
    s.ticks(TIMEOUT);
    s
}

/// A leader whose followers have the whole log and know that it is committed.
fn leader() -> Solo {
    let mut s = past_lease_guard();
    s.elect();
    s.step(2, accepted(1, 1));
    s.step(3, accepted(1, 1));
    s.ticks(2);
    for (to, message) in s.take() {
        if let Message::Heartbeat(m) = message {
            s.step(to, heartbeat_reply(1, m.round));
        }
    }
    assert!(s.core.has_told_all(NodeId(2)) && s.core.has_told_all(NodeId(3)));
    s
}

fn quiesced_leader() -> Solo {
    let mut s = leader();
    assert!(s.core.try_sleep(|_| Reach::Hangs));
    s
}

/// A quiesced follower of node 2 in term 1.
fn quiesced_follower() -> Solo {
    let mut s = past_lease_guard();
    s.step(2, append(1, id(0, 0), 1, &[(1, 1)]));
    s.take();
    assert!(s.core.can_hang(NodeId(2), Term(1)) && !s.core.can_hang(NodeId(3), Term(1)));
    s.core.hang();
    s
}

#[test]
fn a_quiesced_leader_has_no_timers() {
    let s = quiesced_leader();
    assert!(s.core.sleeps());
    assert_eq!((s.core.next_deadline(), s.core.has_ready()), (None, false));
}

#[test]
fn a_leader_quiesces_only_with_a_quiesced_quorum() {
    let away = |node| if node == NodeId(3) { Reach::Away } else { Reach::Hangs };
    assert!(leader().core.try_sleep(away), "an unreachable follower does not prevent it");
    assert!(!leader().core.try_sleep(|_| Reach::Away));
    assert!(!leader().core.try_sleep(|_| Reach::Awake));
    let awake = |node| if node == NodeId(3) { Reach::Awake } else { Reach::Hangs };
    assert!(!leader().core.try_sleep(awake));
}

#[test]
fn a_leader_with_work_does_not_quiesce() {
    let mut s = leader();
    s.propose("a");
    assert!(!s.core.try_sleep(|_| Reach::Hangs));
    s.step(2, accepted(1, 2));
    s.step(3, accepted(1, 2));
    s.take();
    assert!(!s.core.try_sleep(|_| Reach::Hangs), "nobody has said that it knows the commit");
    let mut s = leader();
    s.read(1);
    s.ticks(LEASE);
    s.read(2);
    assert!(!s.core.try_sleep(|_| Reach::Hangs), "a read waits");
    let mut s = leader();
    s.transfer(2);
    assert!(!s.core.try_sleep(|_| Reach::Hangs));
}

/// The lease counts from the latest send time that a quorum has acknowledged.
#[test]
fn a_lease_renewed_while_quiesced_counts_from_the_send_time() {
    let mut s = quiesced_leader();
    let slept = s.core.now().0;
    s.core.handle_time(Tick(slept + 100));
    assert_eq!(s.core.lease_until(), None);
    let seen = |node| match node {
        NodeId(2) => Some(Seen { heard: Tick(slept + 99), asked: Tick(slept + 95) }),
        NodeId(3) => Some(Seen { heard: Tick(slept + 98), asked: Tick(slept + 93) }),
        _ => None,
    };
    s.core.wake(false, seen);
    assert_eq!(s.core.lease_until(), Some(Tick(slept + 95 + LEASE)));
    assert_eq!(s.core.role(), Role::Leader);
    s.ticks(1);
    assert_eq!(s.core.role(), Role::Leader, "a quorum was heard meanwhile");
}

#[test]
fn an_unquiesced_leader_without_a_quorum_steps_down() {
    let mut s = quiesced_leader();
    let slept = s.core.now().0;
    s.core.handle_time(Tick(slept + 100));
    s.core.wake(false, |_| None);
    assert_eq!(s.core.lease_until(), None);
    s.ticks(1);
    assert_eq!(s.core.role(), Role::Follower);
}

#[test]
fn a_nudged_leader_sends_heartbeats() {
    let mut s = quiesced_leader();
    s.core.wake(true, |_| None);
    s.poll();
    let to: Vec<u64> = s.take().iter().map(|(to, _)| *to).collect();
    assert_eq!(to, [2, 3]);
}

#[test]
fn a_quiesced_follower_has_no_timer_and_rejects_votes_while_its_leader_lives() {
    let mut s = quiesced_follower();
    assert_eq!(s.core.next_deadline(), None);
    let now = s.core.now().0 + 500;
    s.core.handle_heard(Tick(now - 3));
    s.core.handle_time(Tick(now));
    s.step(3, ask_vote(9, id(1, 7)));
    assert_eq!((s.take(), s.term()), (vec![], 1), "thesis 4.2.3");
    s.step(3, ask_pre_vote(2, id(1, 7)));
    let refused = |m: &(u64, Message)| matches!(&m.1, Message::PreVoteReply(r) if !r.granted);
    assert!(s.take().iter().all(refused));
    // A lease may depend on this replica until the timeout, so it must not campaign.
    s.core.handle_campaign();
    assert_eq!(s.core.role(), Role::Follower);
    s.core.handle_time(Tick(now - 3 + TIMEOUT));
    s.step(3, ask_vote(9, id(1, 7)));
    assert_eq!(s.term(), 9);
    assert!(!s.core.follows(NodeId(2), Term(1)));
}

#[test]
fn an_unquiesced_follower_times_out_from_the_last_contact() {
    let mut s = quiesced_follower();
    let heard = s.core.now().0 + 500;
    s.core.handle_heard(Tick(heard));
    s.core.handle_time(Tick(heard + TIMEOUT));
    s.core.unhang((1, 2));
    let deadline = s.core.next_deadline().map(|t| t.0);
    let second_half = heard + TIMEOUT + TIMEOUT / 2..heard + 2 * TIMEOUT;
    assert!(deadline.is_some_and(|t| second_half.contains(&t)), "{deadline:?}");
}

#[test]
fn a_follower_cannot_quiesce_until_its_term_is_durable() {
    let mut s = past_lease_guard();
    s.auto_sync = false;
    s.step(2, heartbeat(1, 0, 1));
    assert!(s.core.follows(NodeId(2), Term(1)));
    assert!(!s.core.can_hang(NodeId(2), Term(1)));
    s.sync();
    assert!(s.core.can_hang(NodeId(2), Term(1)));
}

/// Buffers are freed when the leader is idle, and reallocated on demand.
#[test]
fn an_idle_leader_can_be_woken_by_a_proposal() {
    let mut s = quiesced_leader();
    s.core.wake(false, |_| None);
    s.propose("a");
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.commit().0, 2);
    s.core.shrink_to_fit();
    s.propose("b");
    s.step(2, accepted(1, 3));
    assert_eq!(s.applied.len(), 3);
}
