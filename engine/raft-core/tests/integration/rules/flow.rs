//! Rules 4, 5 and 6, and the limits: flow control, and recovery from stalled replication.

use raft_core::{
    Bytes, ConfChange, ConfStep, Config, Event, Fault, Index, Message, NodeId, PeerState,
    ProposeError, StorageError,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, accepted, append, appends, config, disk_with, heartbeat_reply, rejected, snapshot,
};

fn narrow() -> Config {
    Config { inflight_messages_max: 2, message_bytes_max: 1, ..config() }
}

/// A leader of term 1 whose follower 2 is up to date.
fn leading(config: Config) -> Solo {
    let mut s = Solo::leader_on(config, Disk::new(&[1, 2, 3]));
    s.step(2, accepted(1, 1));
    s.take();
    s
}

/// Rule 4: an append that starts below the commit index is acknowledged with at least that index.
#[test]
fn an_append_below_commit_is_answered_with_commit() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 1], 2));
    f.step(2, append(2, id(0, 0), 0, &[(1, 1)]));
    assert_eq!(f.take(), [(2, accepted(2, 2))]);
    f.step(2, append(2, id(1, 1), 0, &[(1, 2), (1, 3), (2, 4)]));
    assert_eq!(f.take(), [(2, accepted(2, 4))], "what lies beyond is taken");
}

/// Commit notices are delayed, to cost a busy group nothing, unless a client waits at a follower.
#[test]
fn an_awaited_commit_index_is_sent_at_once() {
    let mut s = leading(config());
    s.propose("a");
    s.take();
    s.step(2, accepted(1, 2));
    assert_eq!(s.take_for(2), [], "it would hear with the next entries, or at the next tick");
    s.core.handle_commit_awaited();
    s.turn();
    assert_eq!(s.take_for(2), [append(1, id(1, 2), 2, &[])]);
    s.core.handle_commit_awaited();
    s.turn();
    s.ticks(1);
    assert_eq!(s.take_for(2), [], "once is enough");
}

#[test]
fn a_commit_notice_gets_a_reply_only_if_it_is_repeated() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 1], 2));
    f.core.allow_sleep();
    for expected in [vec![], vec![(2, accepted(1, 3))]] {
        f.step(2, append(1, id(1, 3), 3, &[]));
        assert_eq!((f.core.commit(), f.take()), (Index(3), expected));
    }
}

#[test]
fn only_the_first_commit_since_a_heartbeat_is_announced_at_the_next_tick() {
    let mut s =
        leading(Config { election_timeout_ticks: 100, heartbeat_interval_ticks: 12, ..config() });
    s.core.allow_sleep();
    s.ticks(12);
    for (index, ticks) in [(2, 1), (3, 4)] {
        s.propose("a");
        s.take();
        s.step(2, accepted(1, index));
        s.ticks(ticks - 1);
        assert_eq!(s.take_for(2), []);
        s.ticks(1);
        assert_eq!(s.take_for(2), [append(1, id(1, index), index, &[])]);
    }
}

#[test]
fn entries_replace_a_heartbeat_if_every_follower_has_acknowledged_them() {
    for (followers, expected) in [(&[2, 3][..], [false, true]), (&[2], [true, true])] {
        let mut s = leading(config());
        s.core.allow_sleep();
        s.propose("a");
        followers.iter().for_each(|from| s.step(*from, accepted(1, 2)));
        s.take();
        let heartbeats = [(); 2].map(|()| {
            s.ticks(config().heartbeat_interval_ticks);
            s.take_for(2).iter().any(|it| matches!(it, Message::Heartbeat(_)))
        });
        assert_eq!(heartbeats, expected);
    }
}

/// Rule 5: stale rejections change nothing.
#[test]
fn stale_rejections_are_ignored() {
    let mut s = leading(config());
    s.propose("a");
    s.propose("b");
    s.take();
    s.step(2, rejected(1, 1, id(0, 0), 0));
    assert_eq!(s.take_for(2), [], "at the match: stale");
    s.step(2, rejected(1, 2, id(1, 1), 1));
    let again = appends(&s.take_for(2));
    assert_eq!(again, [(id(1, 1), 1, id(1, 3))], "beyond the match: resent from there");
    s.step(2, rejected(1, 2, id(1, 1), 1));
    assert_eq!(s.take_for(2), [], "the same refusal again");
}

/// The connection to an up-to-date follower broke. Its heartbeat reply ends the probe, so that the
/// leader can quiesce and callers waiting for it to catch up can proceed.
#[test]
fn a_heartbeat_reply_ends_the_probe_of_an_up_to_date_follower() {
    let mut s = leading(config());
    s.core.handle_unreachable(NodeId(2));
    s.turn();
    let state = |s: &Solo| s.core.peers().find(|peer| peer.id == NodeId(2)).unwrap().state;
    assert_eq!((state(&s), s.take_for(2)), (PeerState::Probe, vec![]));
    s.ticks(2);
    s.step(2, heartbeat_reply(1, 0));
    assert_eq!(state(&s), PeerState::Replicate);
    s.take();
    s.propose("a");
    s.propose("b");
    assert_eq!(appends(&s.take_for(2)).len(), 2, "later entries are pipelined");
}

/// Rule 6: the window is full and all its messages are lost. Replication resumes after one
/// heartbeat round.
#[test]
fn a_lost_window_recovers_within_a_heartbeat_round() {
    let mut s = leading(narrow());
    for data in ["a", "b", "c", "d"] {
        s.propose(data);
    }
    let lost = appends(&s.take_for(2));
    assert_eq!(lost, [(id(1, 1), 1, id(1, 2)), (id(1, 2), 1, id(1, 3))], "two in flight");
    s.ticks(2);
    s.take();
    s.step(2, heartbeat_reply(1, 0));
    assert_eq!(appends(&s.take_for(2)), [(id(1, 3), 1, id(1, 3))], "an empty append probes");
    s.step(2, rejected(1, 3, id(1, 1), 1));
    assert_eq!(appends(&s.take_for(2)), [(id(1, 1), 1, id(1, 2))]);
    s.step(2, accepted(1, 2));
    let on = appends(&s.take_for(2));
    assert_eq!(on, [(id(1, 2), 2, id(1, 3)), (id(1, 3), 2, id(1, 4))]);
}

/// Rule 6: a lost probe is repeated after a heartbeat reply.
#[test]
fn a_lost_probe_is_repeated() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.take();
    s.propose("a");
    assert_eq!(s.take(), [], "one probe at a time");
    s.step(3, heartbeat_reply(1, 0));
    assert_eq!(appends(&s.take_for(3)), [(id(0, 0), 0, id(1, 2))]);
}

/// A new leader's first message had no connection. The probe is resent as soon as there is one,
/// since the follower cannot replace the leader until it has caught up.
#[test]
fn a_probe_is_repeated_when_the_connection_is_made() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.take();
    s.core.handle_unreachable(NodeId(3));
    s.turn();
    assert_eq!(appends(&s.take_for(3)), [(id(0, 0), 0, id(1, 1))]);
    assert_eq!(s.take_for(3), [], "one probe at a time");
}

/// Rule 6: compacted entries are replaced by the snapshot, never by an append with a previous term
/// of zero.
#[test]
fn a_follower_below_the_base_gets_the_snapshot() {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 1], 3);
    disk.compact(Index(2), Index(2));
    let mut s = Solo::leader_on(config(), disk);
    s.take();
    s.step(2, rejected(2, 3, id(0, 0), 0));
    assert_eq!(s.take_for(2), [snapshot(2, id(1, 2), s.core.conf())]);
    s.propose("a");
    s.step(2, heartbeat_reply(2, 0));
    assert_eq!(appends(&s.take_for(2)), [(id(1, 2), 3, id(1, 2))], "is it there?");
    s.step(2, heartbeat_reply(2, 0));
    s.step(2, rejected(2, 2, id(0, 0), 0));
    assert_eq!(s.take_for(2), [], "nothing else until it answers");
    s.step(2, accepted(2, 2));
    let on = appends(&s.take_for(2));
    assert_eq!((on[0].0, on.last().map(|a| a.2)), (id(1, 2), Some(id(2, 5))), "the log goes on");
}

/// Rule 6: the follower also gets the snapshot if the storage was compacted without telling the
/// core.
#[test]
fn unreported_compaction_falls_back_to_the_snapshot() {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 1, 1], 4);
    disk.compact(Index(3), Index(0));
    let mut s = Solo::leader_on(Config { log_cache_bytes_max: 0, ..config() }, disk);
    s.disk.compacted.set(2);
    s.take();
    s.step(2, rejected(2, 4, id(0, 0), 0));
    assert_eq!(s.take_for(2), [snapshot(2, id(1, 3), s.core.conf())]);
    assert!(!s.core.is_stopped());
}

/// Rule 6: the window is lost, and the log is compacted before the loss is detected. The snapshot
/// is sent one heartbeat round later.
#[test]
fn a_window_lost_and_compacted_ends_in_a_snapshot() {
    let mut s = leading(narrow());
    for data in ["a", "b", "c", "d"] {
        s.propose(data);
        let last = s.last().index.0;
        s.step(3, accepted(1, last));
    }
    assert_eq!(s.core.commit(), Index(5));
    s.ticks(1);
    s.take();
    s.disk.compact(Index(4), Index(4));
    s.core.handle_compacted(Index(4));
    s.ticks(2);
    assert_eq!(appends(&s.take_for(2)), []);
    s.step(2, heartbeat_reply(1, 0));
    let gone = snapshot(1, id(1, 4), s.core.conf());
    assert_eq!(s.take_for(2), [gone], "its next entry was compacted");
    s.step(2, accepted(1, 4));
    assert_eq!(appends(&s.take_for(2)), [(id(1, 4), 5, id(1, 5))]);
}

/// All proposals between two polls are sent as one message per follower.
#[test]
fn proposals_between_polls_share_a_message() {
    let mut s = leading(config());
    for _ in 0..100 {
        s.core.handle_proposal(Bytes::from_static(b"a")).unwrap();
    }
    s.turn();
    assert_eq!(appends(&s.take_for(2)), [(id(1, 1), 1, id(1, 101))]);
}

/// Messages are split at the size limit. A larger entry is sent alone.
#[test]
fn messages_are_cut_at_the_limit() {
    let mut s = leading(Config { message_bytes_max: 4, ..config() });
    for data in ["aa", "bb", "cccccc", "d"] {
        s.core.handle_proposal(Bytes::from(data)).unwrap();
    }
    s.turn();
    let ends: Vec<_> = appends(&s.take_for(2)).iter().map(|a| a.2).collect();
    assert_eq!(ends, [id(1, 3), id(1, 4), id(1, 5)]);
}

/// Proposals beyond the limit are rejected, but one is always accepted if no bytes are uncommitted.
#[test]
fn uncommitted_bytes_are_limited() {
    let limits = Config { uncommitted_bytes_max: 4, entry_bytes_max: 8, ..config() };
    let mut s = leading(limits);
    let mut propose = |data: &str| {
        let result = s.core.handle_proposal(Bytes::from(data.to_owned()));
        s.turn();
        result
    };
    assert_eq!(propose("123456789"), Err(ProposeError::TooLarge));
    assert_eq!(propose("12345678"), Ok(id(1, 2)), "larger than the limit, but alone");
    assert_eq!(propose("1"), Err(ProposeError::Busy));
    s.step(2, accepted(1, 2));
    let mut propose = |data: &str| s.core.handle_proposal(Bytes::from(data.to_owned()));
    assert_eq!(propose("12"), Ok(id(1, 3)));
    assert_eq!(propose("34"), Ok(id(1, 4)));
    assert_eq!(propose("5"), Err(ProposeError::Busy));
}

/// A membership change counts towards the uncommitted bytes, and its commit releases only its own.
#[test]
fn a_change_of_members_frees_its_own_bytes_only() {
    let mut s = leading(Config { uncommitted_bytes_max: 60, ..config() });
    s.change(&ConfChange::new([ConfStep::AddLearner(NodeId(4))]));
    s.propose("123456789012345678");
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.commit(), Index(2), "the change, not yet the proposal");
    let more = |len| Bytes::from(vec![7; len]);
    assert_eq!(s.core.handle_proposal(more(43)), Err(ProposeError::Busy));
    assert!(s.core.handle_proposal(more(42)).is_ok(), "sixty in all");
}

/// Committed entries are delivered in batches of limited size.
#[test]
fn committed_entries_are_delivered_in_batches() {
    let disk = disk_with(&[1, 2, 3], &[1; 10], 10);
    let mut s = Solo::on(Config { committed_bytes_max: 7, ..config() }, disk);
    s.poll();
    assert_eq!(s.applied.len(), 2, "three bytes each");
    assert!(s.core.has_ready());
    s.turn();
    assert_eq!(s.applied.len(), 10);
}

/// Evicted entries are read from the storage. A fetch is requested once, other work continues, and
/// the read is retried only when the host reports completion, not on a timer.
#[test]
fn evicted_entries_are_fetched() {
    let disk = disk_with(&[1, 2, 3], &[1; 6], 0);
    let mut s = Solo::leader_on(Config { log_cache_bytes_max: 0, ..config() }, disk);
    s.take();
    s.disk.fault.set(Some(StorageError::Pending));
    s.events.clear();
    s.step(2, rejected(2, 6, id(0, 0), 0));
    let sending = Event::Fetch { from: Index(1), to: Index(7) };
    assert_eq!((s.take_for(2), &s.events[..]), (vec![], &[sending][..]));
    s.events.clear();
    s.step(3, accepted(2, 7));
    assert_eq!((s.core.commit(), s.applied.len()), (Index(7), 0), "applying waits too");
    assert!(s.events.contains(&Event::Fetch { from: Index(1), to: Index(7) }));
    s.events.clear();
    s.disk.fault.set(None);
    s.propose("a");
    let to_others = s.take();
    assert!(to_others.iter().any(|(to, _)| *to == 3), "an up-to-date follower gets new entries");
    s.ticks(2);
    s.step(2, heartbeat_reply(2, 0));
    assert_eq!(appends(&s.take_for(2)), [], "not before they are there");
    assert_eq!((s.applied.len(), &s.events[..]), (0, &[][..]), "asked once");
    s.core.handle_fetched();
    s.turn();
    assert_eq!(appends(&s.take_for(2))[0].0, id(0, 0));
    assert_eq!(s.applied.len(), 7);
}

/// An unreadable entry stops the replica with a fault.
#[test]
fn corruption_stops_the_replica() {
    let disk = disk_with(&[1, 2, 3], &[1; 6], 0);
    let mut s = Solo::leader_on(config(), disk);
    s.disk.fault.set(Some(StorageError::Corrupt));
    s.take();
    s.step(2, rejected(2, 6, id(0, 0), 0));
    let fault = Fault::Storage { index: Index(1), error: StorageError::Corrupt };
    assert!(s.events.contains(&Event::Fault(fault)));
    assert_eq!(s.take(), []);
    let heartbeat = s.core.handle_message(NodeId(2), heartbeat_reply(2, 0));
    assert_eq!(heartbeat, Err(raft_core::StepError::Stopped));
}

/// Stored entries that do not match the log are treated as corruption.
#[test]
fn mismatched_entries_are_corruption() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3], &[1; 6], 0));
    s.disk.image.borrow_mut().entries[3].id = id(9, 4);
    s.take();
    s.step(2, rejected(2, 6, id(0, 0), 0));
    assert!(s.core.is_stopped());
}

/// A lagging follower is served from the cache, without a storage read.
#[test]
fn the_cache_serves_followers_that_lag() {
    let mut s = leading(config());
    for _ in 0..50 {
        let last = s.propose("abc");
        s.step(2, accepted(1, last.index.0));
    }
    s.take();
    let before = s.disk.reads.get();
    s.step(3, accepted(1, 1));
    let sent = s.take_for(3);
    assert!(matches!(&sent[..], [Message::AppendEntries(m)] if m.entries.len() == 50));
    assert_eq!(s.disk.reads.get(), before);
}
