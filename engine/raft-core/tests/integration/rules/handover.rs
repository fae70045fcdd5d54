//! Rules 8 and 9: which replicas may campaign, and the effect of a delayed `TimeoutNow`.

use raft_core::{
    Config, Event, Index, Message, NodeId, PreVoteReply, ReadOutcome, Role, Term, TimeoutNow,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, TIMEOUT, accepted, append, append_entries, ask_transfer_vote, conf_entry, disk_with,
    entry, heartbeat, heartbeat_reply, joint, leased, members, timeout_now, vote,
};

/// A leader of three in term 1 with leases on, long after its start.
fn leading() -> Solo {
    Solo::past_lease_guard(Disk::new(&[1, 2, 3])).established()
}

/// Ticks until node `from` is sent a heartbeat, and replies to it.
fn ack_next_heartbeat(s: &mut Solo, from: u64) {
    for _ in 0..TIMEOUT {
        s.ticks(1);
        let round = s.take_for(from).into_iter().find_map(|m| match m {
            Message::Heartbeat(m) => Some(m.round),
            _ => None,
        });
        if let Some(round) = round {
            return s.step(from, heartbeat_reply(s.term(), round));
        }
    }
    panic!("a leader sends heartbeats");
}

/// Rule 8: a configuration takes effect on append, so an election uses a committed one even before
/// it is applied.
#[test]
fn a_campaign_uses_a_committed_configuration_before_it_is_applied() {
    let mut f = Solo::new(&[1, 2, 3]);
    f.auto_apply = false;
    let conf = joint(&[1, 2, 3], &[1, 4, 5]);
    f.step(2, append_entries(1, id(0, 0), 2, vec![entry(1, 1), conf_entry(1, 2, &conf)]));
    assert_eq!((f.core.commit(), f.core.status().applied), (Index(2), Index(0)));
    f.core.handle_campaign();
    f.turn();
    f.step(2, vote(2, true));
    f.step(3, vote(2, true));
    assert_eq!(f.core.role(), Role::Candidate, "the old majority alone elects nobody");
    f.step(4, vote(2, true));
    assert_eq!(f.core.role(), Role::Leader);
}

/// Rule 8: a replica whose removal is committed but not applied does not campaign, even on
/// `TimeoutNow`.
#[test]
fn a_removal_that_is_committed_and_not_yet_applied_is_in_force() {
    let mut f = Solo::new(&[1, 2, 3]);
    f.auto_apply = false;
    let conf = members(&[2, 3], &[]);
    f.step(2, append_entries(1, id(0, 0), 2, vec![entry(1, 1), conf_entry(1, 2, &conf)]));
    f.take();
    f.step(2, timeout_now(1));
    f.ticks(5 * TIMEOUT);
    assert_eq!((f.take(), f.term(), f.core.role()), (vec![], 1, Role::Follower));
}

/// Rule 9: `TimeoutNow` is delayed, and the leader aborts the transfer and keeps getting heartbeat
/// replies. They renew no lease, because the target's election could still start at any time.
#[test]
fn no_lease_is_resumed_while_timeout_now_may_be_delayed() {
    let mut s = leading();
    s.transfer(2);
    assert!(s.take_for(2).contains(&timeout_now(1)), "and it is late");
    (0..TIMEOUT).for_each(|_| ack_next_heartbeat(&mut s, 3));
    assert!(s.events.contains(&Event::TransferAborted { to: NodeId(2) }));
    ack_next_heartbeat(&mut s, 3);
    assert_eq!(s.core.lease_until(), None);
    s.read(1);
    assert_eq!(s.reads, [], "it asks");
    // The message arrives. Node 3 may elect node 2 without this leader's knowledge.
    s.step(2, ask_transfer_vote(2, id(1, 1)));
    assert_eq!(s.reads, [(1, ReadOutcome::Lost)]);
    assert_eq!((s.core.role(), s.term()), (Role::Follower, 2));
}

/// Rule 9: a transfer to another target does not restore the lease either.
#[test]
fn a_second_transfer_brings_no_lease_back() {
    let mut s = leading();
    s.transfer(2);
    s.transfer(3);
    ack_next_heartbeat(&mut s, 2);
    assert_eq!(s.core.lease_until(), None);
}

/// Rule 9: a later term has a lease again, since a delayed `TimeoutNow` can only start an election
/// for a past term.
#[test]
fn a_later_term_has_a_lease_again() {
    let mut s = leading();
    s.transfer(2);
    s.step(2, ask_transfer_vote(2, id(1, 1)));
    s.step(2, append(2, id(1, 1), 1, &[(2, 2)]));
    s.ticks(TIMEOUT);
    s.elect();
    s.step(3, accepted(s.term(), s.last().index.0));
    ack_next_heartbeat(&mut s, 3);
    assert!(s.core.lease_until().is_some());
    s.take();
    let before = s.core.status();
    s.step(2, ask_transfer_vote(2, id(2, 2)));
    assert_eq!(s.take(), [(2, vote(before.hard.term.0, false))]);
    assert_eq!(s.core.status(), before);
    assert!(s.core.lease_until().is_some());
}

/// Rule 9: a replica that knows a later term ignores a delayed `TimeoutNow`.
#[test]
fn a_late_request_does_nothing_in_a_later_term() {
    let mut f = Solo::on(leased(), disk_with(&[1, 2, 3], &[1], 1));
    f.step(3, heartbeat(2, 1, 0));
    f.take();
    f.step(2, timeout_now(1));
    assert_eq!((f.take(), f.term(), f.core.role()), (vec![], 2, Role::Follower));
}

/// Rule 9: if the target is not elected, its next campaign is not marked as a transfer.
#[test]
fn only_the_first_campaign_is_marked_as_a_transfer() {
    let mut f = Solo::on(leased(), disk_with(&[1, 2, 3], &[1], 1));
    f.step(2, heartbeat(1, 1, 0));
    f.step(2, timeout_now(1));
    f.take();
    f.ticks(2 * TIMEOUT);
    let asked: Vec<_> = f.take().into_iter().map(|(_, m)| m).collect();
    let ordinary = |m: &Message| matches!(m, Message::RequestVote(m) if !m.transfer);
    assert!(!asked.is_empty() && asked.iter().all(ordinary), "{asked:?}");
}

/// Rule 9: after a failed transfer, the target uses pre-votes again and keeps its term.
#[test]
fn pre_votes_resume_after_a_failed_transfer() {
    let config = Config { pre_vote: true, ..leased() };
    let mut f = Solo::on(config, disk_with(&[1, 2, 3], &[1], 1));
    f.step(2, heartbeat(1, 1, 0));
    f.step(2, timeout_now(1));
    assert_eq!((f.core.role(), f.term()), (Role::Candidate, 2));
    f.step(2, vote(2, false));
    f.step(3, vote(2, false));
    f.ticks(2 * TIMEOUT);
    assert_eq!((f.core.role(), f.term()), (Role::PreCandidate, 2));
}

#[test]
fn a_declined_transfer_ends_at_once_and_restores_no_lease() {
    let mut follower = Solo::new(&[1, 2, 3]);
    follower.step(2, append_entries(1, id(0, 0), 0, vec![entry(1, 1)]));
    follower.take();
    // Only the request of the current leader gets a reply.
    for (from, term) in [(3, 1), (2, 2), (2, 1)] {
        follower.core.decline_transfer(NodeId(from), TimeoutNow { term: Term(term) });
    }
    follower.turn();
    let refusal = PreVoteReply { term: Term(1), asked: Term(2), granted: false };
    assert_eq!(follower.take_for(2), [Message::PreVoteReply(refusal)]);
    assert_eq!(follower.core.role(), Role::Follower);

    let mut leader = leading();
    leader.core.handle_transfer(NodeId(2)).unwrap();
    leader.step(3, Message::PreVoteReply(refusal));
    leader.step(2, Message::PreVoteReply(PreVoteReply { asked: Term(1), ..refusal }));
    assert_eq!(leader.core.status().transfer, Some(NodeId(2)));
    leader.step(2, Message::PreVoteReply(refusal));
    assert_eq!(leader.core.status().transfer, None);
    ack_next_heartbeat(&mut leader, 2);
    assert_eq!(leader.core.lease_until(), None);
}
