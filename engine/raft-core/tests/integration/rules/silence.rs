//! Waits that must be bounded, and actions that must not start early: leases, outdated snapshots,
//! stalled disks and unconfirmed reads.

use raft_core::{Applied, Bytes, Event, Fault, Index, Message, ReadError, ReadId, Role, Tick};

use crate::common::disk::Disk;
use crate::common::id;
use crate::common::solo::{
    Solo, accepted, append, appends, heartbeat, heartbeat_reply, leased, rejected, snapshot, stale,
};

/// Rule 9: a follower bound by a lease does not campaign, even if it has learned of a later term
/// and its timer was set long before the last heartbeat.
#[test]
fn a_lease_bound_follower_does_not_campaign() {
    for beats in 1..19 {
        let mut s = Solo::on(leased(), Disk::new(&[1, 2, 3]));
        for _ in 0..beats {
            s.ticks(1);
            s.step(2, heartbeat(1, 0, 1));
        }
        s.step(3, stale(5));
        s.ticks(9);
        assert_eq!((s.core.role(), s.term()), (Role::Follower, 5), "after {beats} heartbeats");
        s.ticks(30);
        assert_eq!(s.core.role(), Role::Candidate, "it does some day");
    }
}

/// An election that the host scheduled starts unless the leader makes contact first.
#[test]
fn a_scheduled_election_starts_unless_the_leader_makes_contact() {
    let followed = || {
        let mut s = Solo::new(&[1, 2, 3]);
        s.step(2, heartbeat(1, 0, 0));
        s.core.handle_campaign_at(Tick(3));
        s.ticks(2);
        assert_eq!(s.core.role(), Role::Follower);
        s
    };
    let mut s = followed();
    s.ticks(1);
    assert_eq!(s.core.role(), Role::Candidate);
    let mut s = followed();
    s.step(2, heartbeat(1, 0, 0));
    s.ticks(9);
    assert_eq!(s.core.role(), Role::Follower, "the leader was heard");
    s.core.handle_campaign_at(Tick(1));
    assert_eq!(s.core.next_deadline(), Some(Tick(12)), "a time that is past is the next tick");
}

/// A candidate with a stalled disk does not keep incrementing its term.
#[test]
fn no_term_is_begun_before_the_last_is_durable() {
    let mut s = Solo::new(&[1, 2, 3]);
    s.auto_sync = false;
    s.ticks(500);
    assert_eq!((s.core.role(), s.term(), s.disk.writes()), (Role::Candidate, 1, 1));
}

/// If the log was compacted past a snapshot during its transfer, a newer snapshot follows.
#[test]
fn an_outdated_snapshot_is_followed_by_another() {
    let mut s = Solo::leader(&[1, 2, 3]);
    for data in ["a", "b", "c", "d"] {
        s.propose(data);
    }
    s.step(2, accepted(1, 5));
    s.compact(3);
    s.step(3, rejected(1, 0, id(0, 0), 0));
    s.step(3, heartbeat_reply(1, 0));
    assert!(s.take_for(3).contains(&snapshot(1, id(1, 3), s.core.conf())));
    s.compact(5);
    s.step(3, accepted(1, 3));
    assert_eq!(s.take_for(3), [snapshot(1, id(1, 5), s.core.conf())]);
}

/// A probe is repeated only once per heartbeat interval, since reads trigger heartbeats at any rate
/// and the follower's disk may just be slow.
#[test]
fn read_rounds_do_not_repeat_the_probe() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.propose("a");
    s.take();
    for round in 1..=50 {
        s.read(round);
        s.step(2, heartbeat_reply(1, round));
        s.step(3, heartbeat_reply(1, round));
    }
    assert_eq!(appends(&s.take_for(3)).len(), 1);
    s.ticks(2);
    s.take();
    s.step(3, heartbeat_reply(1, 50));
    assert_eq!(appends(&s.take_for(3)).len(), 1, "the next interval");
}

/// A leader with a stalled disk steps down and sends `TimeoutNow` to the most up-to-date voter.
#[test]
fn a_leader_with_a_stalled_disk_steps_down() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.auto_sync = false;
    s.propose("a");
    (2..=3).for_each(|node| s.step(node, accepted(1, 2)));
    s.take();
    let mut ticks = 0;
    while s.core.role() == Role::Leader && ticks < 100 {
        ticks += 1;
        s.ticks(1);
        s.step(2, heartbeat_reply(1, 0));
    }
    assert_eq!(s.core.role(), Role::Follower);
    assert!((20..30).contains(&ticks), "two election timeouts, looked at once in each: {ticks}");
    let asked = s.take().into_iter().any(|(to, m)| to == 2 && matches!(m, Message::TimeoutNow(_)));
    assert!(asked, "the most up-to-date voter");
}

#[test]
fn a_leader_stays_while_its_write_waits_in_a_moving_queue() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.auto_sync = false;
    s.propose("a");
    (2..=3).for_each(|node| s.step(node, accepted(1, 2)));
    for (is_moving, leads) in [(true, true), (false, false)] {
        for _ in 0..50 {
            if is_moving {
                s.core.note_disk_progress(s.core.now());
            }
            s.ticks(1);
            s.step(2, heartbeat_reply(1, 0));
        }
        assert_eq!(s.core.role() == Role::Leader, leads);
    }
}

/// If all disks are stalled, no replica can be elected, so a leader that can serve reads stays.
#[test]
fn an_established_leader_stays_if_all_disks_stall() {
    for established in [true, false] {
        let mut s = Solo::leader(&[1, 2, 3]);
        if established {
            s.step(2, accepted(1, 1));
        }
        s.auto_sync = false;
        s.propose("a");
        for _ in 0..100 {
            s.ticks(1);
            s.step(2, heartbeat_reply(1, 0));
        }
        assert_eq!(s.core.role() == Role::Leader, established);
    }
}

/// Pending reads are bounded while no quorum replies.
#[test]
fn pending_reads_are_limited() {
    let mut s = Solo::leader(&[1, 2, 3]);
    let refused = (0..100_000).find(|n| s.core.handle_read(ReadId(*n)) == Err(ReadError::Busy));
    assert_eq!(refused, Some(1 << 16));
}

/// An applied index beyond the delivered one means that the state machine belongs to another log.
#[test]
fn an_undelivered_applied_index_stops_the_replica() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.propose("a");
    s.core.handle_applied(Applied(Index(2)));
    s.turn();
    let fault = Fault::AppliedUnasked { applied: Index(2), delivered: Index(0) };
    assert!(s.events.contains(&Event::Fault(fault)));
    assert_eq!(s.core.commit(), Index(0));
}

/// A replica that stops reports its pending proposals as uncertain.
#[test]
fn a_stopped_replica_reports_its_proposals_as_uncertain() {
    let mut s = Solo::leader(&[1, 2, 3]);
    let lost = s.propose("a");
    s.core.handle_proposal(Bytes::from_static(b"b")).unwrap();
    s.step(2, append(1, id(0, 0), 0, &[]));
    let open: Vec<_> = s.events.iter().filter(|e| matches!(e, Event::Uncertain { .. })).collect();
    assert_eq!(open.len(), 2, "{lost} and the next one");
}
