//! Chapter 3.10: leadership transfer.

use raft_core::{
    Bytes, ConfChange, ConfChangeError, ConfStep, Config, Event, Index, Message, NodeId,
    ProposeError, Role, TransferError,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, TIMEOUT, accepted, append, appends, ask_transfer_vote, ask_vote, config, disk_with,
    heartbeat, heartbeat_reply, members, timeout_now, vote,
};

/// A leader of term 1 whose followers have its no-op entry.
fn leading() -> Solo {
    Solo::new(&[1, 2, 3]).established()
}

fn propose(s: &mut Solo) -> Result<(), ProposeError> {
    s.core.handle_proposal(Bytes::new()).map(drop)
}

/// 3.10, step 1: the leader stops accepting commands and membership changes.
#[test]
fn a_transferring_leader_rejects_requests() {
    let mut s = leading();
    s.transfer(2);
    let to = NodeId(2);
    assert_eq!(propose(&mut s), Err(ProposeError::Transferring { to }));
    let change = ConfChange::new([ConfStep::AddLearner(NodeId(9))]);
    let refused = s.core.handle_conf_change(&change);
    assert_eq!(refused, Err(ConfChangeError::Transferring { to }));
    assert_eq!((s.last(), s.core.status().transfer), (id(1, 1), Some(to)));
}

/// 3.10, steps 2 and 3: the leader brings the target up to date by normal replication, and only
/// then sends `TimeoutNow`.
#[test]
fn the_target_catches_up_first() {
    let mut s = leading();
    s.propose("a");
    s.propose("b");
    s.take();
    s.transfer(2);
    s.step(2, accepted(1, 2));
    assert!(!s.take().iter().any(|(_, m)| matches!(m, Message::TimeoutNow(_))));
    s.step(3, accepted(1, 3));
    s.step(2, accepted(1, 3));
    assert_eq!(s.take_for(2)[0], timeout_now(1));
    s.step(2, accepted(1, 3));
    s.step(2, heartbeat_reply(1, 0));
    assert!(!s.take().iter().any(|(_, m)| matches!(m, Message::TimeoutNow(_))), "asked once");
}

/// 3.10: a target that is already up to date gets `TimeoutNow` immediately.
#[test]
fn an_up_to_date_target_gets_timeout_now_at_once() {
    let mut s = leading();
    s.transfer(3);
    assert_eq!(s.take(), [(3, timeout_now(1))]);
}

/// 3.10: `TimeoutNow` acts like an election timeout. The target immediately requests votes in a new
/// term, without a pre-vote, although its leader is alive.
#[test]
fn the_successor_campaigns_at_once() {
    let disk = disk_with(&[1, 2, 3], &[1], 1);
    let mut f = Solo::on(Config { pre_vote: true, ..config() }, disk);
    f.step(2, heartbeat(1, 1, 0));
    f.take();
    f.step(2, timeout_now(1));
    assert_eq!((f.core.role(), f.term()), (Role::Candidate, 2));
    let ask = ask_transfer_vote(2, id(1, 1));
    assert_eq!(f.take(), [(2, ask.clone()), (3, ask)]);
    f.step(2, vote(2, true));
    assert_eq!(f.core.role(), Role::Leader);
}

/// 3.10 and 4.2.3: the request is marked as a transfer, so a voter with a live leader does not
/// ignore it. The voter still compares logs (3.6.1).
#[test]
fn a_transfer_overrides_leader_stickiness() {
    let hearing = || {
        let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1], 1));
        f.step(2, heartbeat(1, 1, 0));
        f.take();
        f
    };
    let mut f = hearing();
    f.step(3, ask_vote(2, id(1, 1)));
    assert_eq!((f.take(), f.term()), (vec![], 1));
    f.step(3, ask_transfer_vote(2, id(1, 1)));
    assert_eq!((f.take(), f.term()), (vec![(3, vote(2, true))], 2));
    let mut f = hearing();
    f.step(3, ask_transfer_vote(2, id(0, 0)));
    assert_eq!((f.take(), f.term()), (vec![(3, vote(2, false))], 2));
}

/// 3.10: the old leader votes like any other server, and thereby steps down.
#[test]
fn the_leader_votes_for_its_successor() {
    let mut s = leading();
    s.transfer(2);
    s.take();
    s.step(2, ask_transfer_vote(2, id(1, 1)));
    assert_eq!(s.take(), [(2, vote(2, true))]);
    assert_eq!((s.core.role(), s.term()), (Role::Follower, 2));
    assert_eq!(s.core.status().transfer, None);
    let aborted = |e: &Event| matches!(e, Event::TransferAborted { .. });
    assert!(!s.events.iter().any(aborted), "it came about");
}

/// 3.10: after about an election timeout, the leader aborts the transfer and accepts requests
/// again.
#[test]
fn a_transfer_that_takes_too_long_is_given_up() {
    let mut s = leading();
    s.transfer(2);
    for _ in 0..TIMEOUT {
        assert_eq!(propose(&mut s), Err(ProposeError::Transferring { to: NodeId(2) }));
        s.step(3, heartbeat_reply(1, 0));
        s.ticks(1);
    }
    assert!(s.events.contains(&Event::TransferAborted { to: NodeId(2) }));
    assert_eq!((s.core.role(), s.term()), (Role::Leader, 1));
    s.take();
    assert_eq!(propose(&mut s), Ok(()));
    s.turn();
    assert_eq!(appends(&s.take_for(3)), [(id(1, 1), 1, id(1, 2))]);
}

/// 3.10: the target must be another voter, and only a leader can start a transfer.
#[test]
fn only_another_voter_is_a_successor() {
    let mut s = Solo::leader_on(config(), Disk::with_conf(members(&[1, 2, 3], &[4])));
    s.take();
    for to in [0, 1, 4, 9].map(NodeId) {
        assert_eq!(s.core.handle_transfer(to), Err(TransferError::NotAVoter(to)));
    }
    assert_eq!((s.core.status().transfer, propose(&mut s)), (None, Ok(())));
    let mut f = Solo::new(&[1, 2, 3]);
    f.step(3, heartbeat(1, 0, 0));
    let refused = Err(TransferError::NotLeader { leader: Some(NodeId(3)) });
    assert_eq!(f.core.handle_transfer(NodeId(2)), refused);
}

/// A transfer to another target replaces the first. Repeating a transfer does not extend its
/// timeout.
#[test]
fn a_second_transfer_replaces_the_first() {
    let mut s = leading();
    s.propose("a");
    s.transfer(2);
    s.ticks(TIMEOUT / 2);
    s.step(3, heartbeat_reply(1, 0));
    s.transfer(2);
    s.step(3, accepted(1, 2));
    s.take();
    s.transfer(3);
    assert!(s.events.contains(&Event::TransferAborted { to: NodeId(2) }));
    assert_eq!(s.take(), [(3, timeout_now(1))]);
    s.step(2, accepted(1, 2));
    assert!(!s.take_for(2).contains(&timeout_now(1)), "the first is forgotten");

    let mut s = leading();
    s.transfer(2);
    s.ticks(TIMEOUT - 1);
    s.step(3, heartbeat_reply(1, 0));
    s.transfer(2);
    s.ticks(1);
    assert_eq!(s.core.status().transfer, None, "asking again does not prolong it");
}

/// A `TimeoutNow` from an earlier term starts no election.
#[test]
fn a_stale_timeout_now_is_ignored() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1], 1));
    f.step(3, append(2, id(1, 1), 1, &[(2, 2)]));
    f.take();
    f.step(2, timeout_now(1));
    assert_eq!((f.take(), f.term(), f.core.leader()), (vec![], 2, Some(NodeId(3))));
}

/// 3.10: a re-elected leader does not resume the transfer of its previous term.
#[test]
fn a_re_elected_leader_does_not_resume_a_transfer() {
    let mut s = leading();
    s.transfer(2);
    s.step(2, ask_transfer_vote(2, id(1, 1)));
    s.step(2, append(2, id(1, 1), 1, &[(2, 2)]));
    s.elect();
    assert_eq!((s.term(), s.core.status().transfer, propose(&mut s)), (3, None, Ok(())));
    assert_eq!(s.core.commit(), Index(1));
}
