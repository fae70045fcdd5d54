//! Rule 2, and any input from a faulty peer: it may cause a rejection or a fault, never a panic.

use raft_core::{
    Bytes, ConfState, Entry, EntryKind, Fault, Index, Message, NodeId, PreVoteReply, Role,
    StepError, Term,
};

use crate::common::FailureLabel;
use crate::common::id;
use crate::common::random::Random;
use crate::common::solo::{
    Solo, accepted, append, append_entries, ask_pre_vote, ask_vote, config, disk_with, entry,
    heartbeat, heartbeat_reply, members, rejected, snapshot, timeout_now, vote,
};
use crate::play;

/// Rule 2: a heartbeat's commit index never exceeds the follower's match index.
#[test]
fn a_heartbeat_commits_at_most_the_match_index() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.propose("a");
    s.step(2, accepted(1, 2));
    s.take();
    s.ticks(2);
    let sent = s.take();
    assert!(sent.contains(&(2, heartbeat(1, 2, 0))));
    assert!(sent.contains(&(3, heartbeat(1, 0, 0))));
}

/// Rule 2: a follower that lost acknowledged entries stops.
#[test]
fn a_follower_that_lost_data_stops() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1], 0));
    f.step(2, heartbeat(1, 3, 0));
    let lost = Fault::CommitBeyondLog { commit: Index(3), last: Index(2) };
    assert_eq!(f.fault(), Some(lost));
    assert_eq!(f.take(), []);
}

/// Rule 4: a conflict at or below the commit index means that the logs have diverged.
#[test]
fn a_conflict_below_commit_stops_the_replica() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 1], 2));
    f.step(2, append(3, id(1, 1), 0, &[(2, 2)]));
    assert_eq!(f.fault(), Some(Fault::CommittedConflict { index: Index(2) }));
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 1], 2));
    f.step(2, append(3, id(2, 2), 0, &[(3, 3)]));
    assert_eq!(f.fault(), Some(Fault::CommittedConflict { index: Index(2) }));
}

/// An append that extends the log takes the fast path. A malformed one that nearly does must not.
#[test]
fn the_fast_path_does_not_skip_validation() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1], 0));
    f.step(2, append(2, id(1, 1), 0, &[(2, 2)]));
    f.take();
    let no_members = Entry { kind: EntryKind::ConfChange, ..entry(2, 3) };
    for malformed in [
        append(2, id(2, 2), 0, &[(2, 4)]),
        append(2, id(2, 2), 0, &[(2, 3), (2, 5)]),
        append(2, id(2, 2), 0, &[(1, 3), (2, 4)]),
        append(2, id(2, 2), 0, &[(2, 3), (3, 4)]),
        append(2, id(2, 2), 0, &[(2, 3), (3, 4), (2, 5)]),
        append(2, id(1, 1), 0, &[(2, 3)]),
        append(1, id(2, 2), 0, &[(2, 3)]),
        append_entries(2, id(2, 2), 0, vec![no_members]),
    ] {
        assert_eq!(f.core.handle_message(NodeId(2), malformed), Err(StepError::Malformed));
    }
    f.step(2, append(2, id(2, 2), 99, &[(2, 3)]));
    assert_eq!((f.take(), f.core.commit()), (vec![(2, accepted(2, 3))], Index(3)));
    f.step(3, append(2, id(2, 3), 0, &[(2, 4)]));
    assert_eq!(f.fault(), Some(Fault::TwoLeaders { term: Term(2) }));
}

#[test]
fn malformed_messages_are_rejected_and_change_nothing() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3], &[1, 1], 0));
    s.take();
    let huge = Term(u64::MAX);
    let malformed = [
        append(5, id(1, 1), 0, &[(2, 3)]),
        append(5, id(3, 1), 0, &[(2, 2)]),
        append(5, id(1, 1), 0, &[(6, 2)]),
        append(5, id(6, 1), 0, &[]),
        append(5, id(0, 1), 0, &[]),
        append(5, id(1, 0), 0, &[]),
        append(5, id(1, u64::MAX), 0, &[]),
        append(0, id(0, 0), 0, &[]),
        accepted(2, 99),
        rejected(2, 99, id(0, 0), 0),
        heartbeat_reply(2, 1),
        ask_vote(u64::MAX, id(1, 1)),
        Message::PreVoteReply(PreVoteReply { term: huge, asked: huge, granted: false }),
        timeout_now(0),
        timeout_now(u64::MAX),
        snapshot(5, id(0, 0), &members(&[1, 2], &[])),
        snapshot(5, id(6, 9), &members(&[1, 2], &[])),
        snapshot(5, id(5, u64::MAX), &members(&[1, 2], &[])),
        snapshot(5, id(5, 9), &ConfState::default()),
        snapshot(5, id(5, 9), &members(&[1, 2], &[2])),
        with_conf(&[]),
        with_conf(&[0, 1]),
        with_conf(&ConfState::default().encode()),
        with_conf(&[&members(&[1, 2], &[]).encode()[..], &[0]].concat()),
    ];
    let before = s.core.status();
    for message in malformed {
        let result = s.core.handle_message(NodeId(2), message.clone());
        assert_eq!(result, Err(StepError::Malformed), "{message:?}");
        assert_eq!(s.core.status(), before);
    }
    assert_eq!(s.take(), []);
}

/// An append whose second entry is a configuration of these bytes.
fn with_conf(data: &[u8]) -> Message {
    let kind = EntryKind::ConfChange;
    let conf = Entry { id: id(5, 4), kind, data: Bytes::copy_from_slice(data) };
    append_entries(5, id(1, 2), 0, vec![entry(5, 3), conf])
}

/// Replies are accepted only from other members, and no message from the replica itself. A request
/// may come from a member that this replica does not know yet.
#[test]
fn non_members_may_send_requests_but_not_replies() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3], &[1, 1], 0));
    s.take();
    let before = s.core.status();
    for non_member in [0, 1, 9].map(NodeId) {
        let result = s.core.handle_message(non_member, heartbeat_reply(2, 0));
        assert_eq!(result, Err(StepError::UnknownPeer(non_member)));
    }
    for nobody in [0, 1].map(NodeId) {
        let result = s.core.handle_message(nobody, heartbeat(9, 0, 0));
        assert_eq!(result, Err(StepError::UnknownPeer(nobody)));
    }
    assert_eq!((s.core.status(), s.take()), (before, vec![]));
    s.step(9, ask_pre_vote(1, id(1, 1)));
    assert!(matches!(s.take()[..], [(9, Message::PreVoteReply(_))]));
    s.step(9, heartbeat(9, 0, 0));
    assert_eq!((s.core.leader(), s.term()), (Some(NodeId(9)), 9));
}

/// Rule 1: unsolicited votes elect no candidate while its requests still wait for the disk.
#[test]
fn unsolicited_votes_elect_no_leader() {
    let mut s = Solo::new(&[1, 2, 3]);
    s.auto_sync = false;
    s.core.handle_campaign();
    for liar in [2, 3] {
        s.step(liar, vote(1, true));
    }
    assert_eq!((s.core.role(), s.take()), (Role::Candidate, vec![]), "its own vote is not durable");
    s.sync();
    s.turn();
    assert_eq!(s.core.role(), Role::Leader);
}

/// For any sequence of messages, host calls and storage results, the replica rejects the input,
/// stops or continues. This feeds random bytes to the fuzzer's interpreter.
#[test]
fn no_input_panics() {
    let mut tally = play::Tally::default();
    for seed in 0..1500 {
        let _label = FailureLabel(format!("seed {seed}"));
        let mut random = Random::new(seed);
        let bytes: Vec<u8> = (0..40 + random.below(600)).map(|_| random.next() as u8).collect();
        tally += play::run(&bytes);
    }
    tally.assert_seen(&[
        "leads",
        "established",
        "proposal lost",
        "proposal uncertain",
        "configuration in force",
        "change of members",
        "transfer",
        "transfer aborted",
        "asks a successor",
        "fetch",
        "fault: commit beyond log",
        "fault: committed conflict",
        "fault: storage",
        "fault: two leaders",
        "snapshot sent",
        "snapshot installed",
        "compacted",
        "read ready",
        "read lost",
        "message refused",
        "message of a stranger",
        "restart of a stopped replica",
    ]);
}
