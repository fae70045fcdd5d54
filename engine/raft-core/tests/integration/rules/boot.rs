//! Rule 11: loading and validating stored state at startup.

use raft_core::{
    Applied, BootError, Bytes, ConfState, Config, Event, Fault, Index, NodeId, RaftCore, Role,
    SnapshotMeta, StorageError, Term,
};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, accepted, append, append_entries, conf_entry, config, disk_with, entry, members, snapshot,
};

fn boot(disk: &Disk) -> Result<RaftCore<Disk>, BootError> {
    RaftCore::new(config(), disk.clone())
}

#[test]
fn a_commit_index_beyond_the_log_does_not_boot() {
    let error = boot(&disk_with(&[1, 2, 3], &[1, 1], 3)).unwrap_err();
    assert_eq!(error, BootError::CommitBeyondLog { commit: Index(3), last: Index(2) });
}

#[test]
fn an_entry_of_a_future_term_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1, 4], 0);
    disk.image.borrow_mut().hard.term = Term(3);
    let error = boot(&disk).unwrap_err();
    assert_eq!(error, BootError::TermBehindLog { term: Term(3), last: Term(4) });
}

#[test]
fn a_log_with_decreasing_terms_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1, 3, 3, 2], 0);
    disk.image.borrow_mut().hard.term = Term(9);
    assert_eq!(boot(&disk).unwrap_err(), BootError::Storage(StorageError::Corrupt));
}

#[test]
fn bad_settings_do_not_boot() {
    let bad = [
        Config { id: NodeId(0), ..config() },
        Config { heartbeat_interval_ticks: 0, ..config() },
        Config { election_timeout_ticks: 4, ..config() },
        Config { inflight_messages_max: 0, ..config() },
    ];
    for config in bad {
        let error = RaftCore::new(config, Disk::new(&[1])).unwrap_err();
        assert!(matches!(error, BootError::Config(_)));
    }
}

/// Timeouts so large that their sums could overflow are invalid.
#[test]
fn oversized_timeouts_do_not_boot() {
    let bad = [
        Config { election_timeout_ticks: u64::MAX, ..config() },
        Config { heartbeat_interval_ticks: u64::MAX / 2 + 3, ..config() },
    ];
    for config in bad {
        let error = RaftCore::new(config, Disk::new(&[1])).unwrap_err();
        assert!(matches!(error, BootError::Config(_)));
    }
}

/// A stored term with no successor is corruption: it would allow a second vote in that term.
#[test]
fn a_term_without_a_next_one_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1, 1], 0);
    disk.image.borrow_mut().hard.term = Term(u64::MAX);
    assert!(boot(&disk).is_err());
}

/// The stored commit index may lag. Entries known to be committed are reapplied from the start.
#[test]
fn a_restart_replays_committed_entries() {
    let mut s = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 2, 2], 3));
    s.turn();
    let applied: Vec<_> = s.applied.iter().map(|e| e.id).collect();
    assert_eq!(applied, [id(1, 1), id(1, 2), id(2, 3)]);
}

/// A durable state machine reports its applied index, which proves that those entries are
/// committed.
#[test]
fn a_durable_state_machine_gets_no_entry_twice() {
    let mut s = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 2, 2], 1));
    s.core.handle_applied(Applied(Index(3)));
    s.turn();
    assert_eq!((s.applied.len(), s.core.commit()), (0, Index(3)));
    s.elect();
    s.step(2, accepted(3, 5));
    assert_eq!(s.applied[0].id, id(2, 4));
}

#[test]
fn a_state_machine_ahead_of_the_log_stops_the_replica() {
    let mut s = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1], 0));
    s.core.handle_applied(Applied(Index(3)));
    s.turn();
    let fault = Fault::CommitBeyondLog { commit: Index(3), last: Index(2) };
    assert_eq!(s.events, [Event::Fault(fault)]);
}

/// Entries before the first index are in a snapshot. They count as applied and are never read.
#[test]
fn a_compacted_log_boots_from_its_base() {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 2, 2], 0);
    disk.compact(Index(2), Index(2));
    let mut s = Solo::on(config(), disk);
    s.turn();
    assert_eq!((s.core.commit(), s.core.status().applied), (Index(2), Index(2)));
    s.elect();
    s.step(2, accepted(3, 5));
    assert_eq!(s.applied[0].id, id(2, 3));
}

/// A snapshot may end within the log. Only the entries that it covers count as applied.
#[test]
fn a_snapshot_within_the_log_boots() {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 2, 2], 0);
    disk.compact(Index(3), Index(1));
    let mut s = Solo::on(config(), disk);
    s.turn();
    assert_eq!((s.core.status().applied, s.applied.len(), s.last()), (Index(3), 0, id(2, 4)));
    assert_eq!(s.core.term_at(Index(1)), Some(Term(1)), "the log before it is still there");
}

/// Rule 11: a compacted log without a snapshot fails to start.
#[test]
fn a_log_without_its_beginning_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1; 5], 5);
    {
        let mut image = disk.image.borrow_mut();
        image.entries.drain(..3);
        image.base = id(1, 3);
    }
    let gap = BootError::SnapshotGap { snapshot: Index(0), first: Index(4) };
    assert_eq!(boot(&disk).unwrap_err(), gap);
}

#[test]
fn a_gap_between_snapshot_and_log_does_not_boot() {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 2, 2], 0);
    disk.compact(Index(3), Index(3));
    disk.image.borrow_mut().snapshot.last = id(1, 2);
    let gap = BootError::SnapshotGap { snapshot: Index(2), first: Index(4) };
    assert_eq!(boot(&disk).unwrap_err(), gap);
}

/// A disk after a crash between writing a snapshot up to 3/9 and resetting the log. The log, term
/// and vote are the old ones.
fn torn() -> Disk {
    let disk = disk_with(&[1, 2, 3], &[1, 1, 2], 2);
    disk.image.borrow_mut().hard.vote = Some(NodeId(2));
    let conf = members(&[1, 2, 4], &[]);
    disk.image.borrow_mut().snapshot = SnapshotMeta { last: id(3, 9), conf };
    disk
}

/// Rules 10 and 11: the snapshot replaces the log. The replica does not campaign until that is
/// durable.
#[test]
fn a_torn_snapshot_is_finished() {
    let mut s = Solo::on(config(), torn());
    s.auto_sync = false;
    assert_eq!((s.last(), s.core.commit(), s.term()), (id(3, 9), Index(9), 3));
    assert_eq!(s.core.conf(), &members(&[1, 2, 4], &[]));
    assert_eq!(s.core.status().hard.vote, None, "no vote was given in the term it came with");
    s.core.handle_campaign();
    s.step(2, append(3, id(3, 9), 9, &[(3, 10)]));
    assert_eq!((s.core.role(), s.last(), s.disk.writes()), (Role::Follower, id(3, 9), 1));
    s.sync();
    s.turn();
    assert_eq!(s.disk.image.borrow().base, id(3, 9));
    s.step(2, append(3, id(3, 9), 9, &[(3, 10)]));
    s.sync();
    s.turn();
    let mut s = s.restart();
    assert_eq!((s.last(), s.term(), s.core.commit()), (id(3, 10), 3, Index(9)));
    s.core.handle_campaign();
    s.turn();
    assert_eq!(s.core.role(), Role::Candidate);
}

/// Rules 1 and 11: if the snapshot were corrupted before the log is reset, the next start would use
/// the old log. So a resent snapshot is not acknowledged until then.
#[test]
fn a_torn_snapshot_is_not_acknowledged_until_the_log_is_reset() {
    let mut s = Solo::on(config(), torn());
    s.auto_sync = false;
    s.step(2, snapshot(3, id(3, 9), &members(&[1, 2, 4], &[])));
    assert_eq!(s.take(), []);
    s.sync();
    s.turn();
    assert_eq!(s.take(), [(2, accepted(3, 9))]);
}

/// Rules 10 and 11: the installation survives repeated power loss.
#[test]
fn a_torn_snapshot_survives_more_crashes() {
    let mut s = Solo::on(config(), torn());
    for torn in [true, false, true] {
        s.poll();
        s.disk.crash(0, torn);
        s = Solo::on(config(), s.disk.clone());
        assert_eq!((s.last(), s.term()), (id(3, 9), 3));
    }
    s.poll();
    s.disk.crash(1, false);
    let s = Solo::on(config(), s.disk);
    assert_eq!((s.last(), s.term(), s.disk.view().entries.len()), (id(3, 9), 3, 0));
}

/// A torn snapshot whose last index is in the old log, with another term.
#[test]
fn a_torn_snapshot_replaces_a_longer_log() {
    let disk = disk_with(&[1, 2, 3], &[1; 12], 2);
    disk.image.borrow_mut().snapshot =
        SnapshotMeta { last: id(3, 9), conf: members(&[1, 2, 3], &[]) };
    let mut s = Solo::on(config(), disk);
    s.turn();
    assert_eq!((s.last(), s.disk.image.borrow().last()), (id(3, 9), id(3, 9)));
}

/// A disk whose log holds configurations: {1, 2, 3} at first, {1, 2, 3, 4} from 2, committed, and
/// {2, 3, 4} from 4, not committed.
fn disk_with_confs() -> Disk {
    let disk = disk_with(&[1, 2, 3], &[1; 5], 3);
    let confs = [(1, members(&[1, 2, 3, 4], &[])), (3, members(&[2, 3, 4], &[]))];
    for (place, conf) in confs {
        disk.image.borrow_mut().entries[place] = conf_entry(1, place as u64 + 1, &conf);
    }
    disk
}

/// Thesis 4.1: after a restart, the newest configuration in the log is active, and truncating it
/// restores the previous one.
#[test]
fn the_configurations_of_the_log_survive() {
    let mut s = Solo::on(config(), disk_with_confs());
    assert_eq!((s.core.conf(), s.core.conf_index()), (&members(&[2, 3, 4], &[]), Index(4)));
    assert_eq!(s.core.conf_at(Index(3)), Some(&members(&[1, 2, 3, 4], &[])));
    assert_eq!(s.core.conf_at(Index(1)), Some(&members(&[1, 2, 3], &[])));
    assert!(s.core.next_deadline().is_some(), "out by an entry that is not committed");
    s.step(2, append(2, id(1, 3), 3, &[(2, 4)]));
    assert_eq!((s.core.conf(), s.core.conf_index()), (&members(&[1, 2, 3, 4], &[]), Index(2)));
}

/// The snapshot's configuration and later ones apply. The group's initial configuration is ignored.
#[test]
fn the_configuration_of_the_snapshot_is_where_the_log_begins() {
    for base in [0, 1, 3] {
        let disk = disk_with_confs();
        disk.compact(Index(3), Index(base));
        disk.image.borrow_mut().conf = members(&[7, 8, 9], &[]);
        let mut s = Solo::on(config(), disk);
        assert_eq!(s.core.conf(), &members(&[2, 3, 4], &[]), "{base}");
        s.step(2, append(2, id(1, 3), 3, &[(2, 4)]));
        assert_eq!((s.core.conf(), s.core.conf_index()), (&members(&[1, 2, 3, 4], &[]), Index(3)));
    }
}

#[test]
fn corrupt_configurations_do_not_boot() {
    let corrupt = || BootError::Storage(StorageError::Corrupt);
    for data in [&[][..], &[9; 40], &ConfState::default().encode()] {
        let disk = disk_with_confs();
        disk.image.borrow_mut().entries[1].data = Bytes::copy_from_slice(data);
        assert_eq!(boot(&disk).map(drop), Err(corrupt()));
    }
    let disk = Disk::with_conf(ConfState { learners: vec![NodeId(1)], ..members(&[1, 2], &[]) });
    assert_eq!(boot(&disk).map(drop), Err(corrupt()), "the initial configuration");
    let disk = torn();
    disk.image.borrow_mut().snapshot.conf.voters.reverse();
    assert_eq!(boot(&disk).map(drop), Err(corrupt()), "that of the snapshot");
}

/// A joining replica has no configuration. It follows any leader, and the configuration that it
/// learns survives a restart.
#[test]
fn an_empty_configuration_joins() {
    let mut s = Solo::on(config(), Disk::with_conf(ConfState::default()));
    assert_eq!((s.core.next_deadline(), s.core.conf_at(Index(0))), (None, None));
    let entries = vec![entry(3, 1), conf_entry(3, 2, &members(&[2, 3], &[1]))];
    s.step(2, append_entries(3, id(0, 0), 1, entries));
    assert_eq!(s.core.conf_at(Index(1)), None, "a snapshot needs a known membership");
    let s = s.restart();
    assert_eq!((s.core.conf(), s.term()), (&members(&[2, 3], &[1]), 3));
}

/// A non-voter has no election timer.
#[test]
fn a_non_voter_does_not_campaign() {
    let mut s = Solo::on(config(), Disk::new(&[2, 3, 4]));
    assert_eq!(s.core.next_deadline(), None);
    s.core.handle_campaign();
    s.ticks(100);
    assert_eq!((s.take(), s.term()), (vec![], 0));
}
