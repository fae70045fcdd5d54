//! Tests of the leader and follower sides of a heartbeat set.

use raft_core::{Beat, BeatReply, CoverChange, Epoch, GroupId, Seen, Term, Tick};

use super::follower::{BeatOutcome, Following};
use super::leader::{Leading, ReplyOutcome};

fn slot_of(group: GroupId) -> Option<u32> {
    u32::try_from(group.0).ok().filter(|slot| *slot < 100)
}

fn add(leading: &mut Leading, group: u64) {
    leading.add(group as u32, GroupId(group), Term(1));
}

/// The reply of a peer that has applied all changes and has left no group.
fn reply(beat: &Beat) -> BeatReply {
    BeatReply {
        epoch: beat.epoch,
        incarnation: 7,
        seq: beat.seq,
        version: beat.base + beat.changes.len() as u64,
        known: true,
        left: Vec::new(),
    }
}

fn accepted(agreed: &[u64]) -> ReplyOutcome {
    ReplyOutcome::Accepted {
        agreed: agreed.iter().copied().map(GroupId).collect(),
        left: Vec::new(),
    }
}

/// A set with one group, acknowledged in reply to a heartbeat sent at tick 1.
fn agreed() -> (Leading, BeatReply) {
    let mut leading = Leading::new(3);
    add(&mut leading, 5);
    let beat = leading.beat(1, Tick(1));
    assert_eq!(leading.seen(5), None, "nothing is agreed before it is answered");
    let reply = reply(&beat);
    assert_eq!(leading.on_reply(&reply, Tick(4), slot_of), accepted(&[5]));
    (leading, reply)
}

#[test]
fn a_reply_counts_from_the_send_time_of_its_heartbeat() {
    let (mut leading, _) = agreed();
    assert_eq!(leading.seen(5), Some(Seen { heard: Tick(4), asked: Tick(1) }));
    leading.beat(6, Tick(6));
    let third = leading.beat(8, Tick(8));
    assert_eq!(leading.on_reply(&reply(&third), Tick(9), slot_of), accepted(&[]));
    assert_eq!(leading.seen(5), Some(Seen { heard: Tick(9), asked: Tick(8) }));
}

#[test]
fn a_reply_does_not_acknowledge_groups_added_after_its_heartbeat() {
    let (mut leading, _) = agreed();
    let beat = leading.beat(6, Tick(6));
    add(&mut leading, 6);
    leading.on_reply(&reply(&beat), Tick(7), slot_of);
    assert!(leading.is_member(6));
    assert_eq!(leading.seen(6), None);
    let beat = leading.beat(8, Tick(8));
    assert_eq!(beat.base, 1, "what is agreed is not said again");
    assert_eq!(leading.on_reply(&reply(&beat), Tick(9), slot_of), accepted(&[6]));
}

#[test]
fn a_reply_from_another_epoch_or_to_no_heartbeat_is_stale() {
    let (mut leading, old) = agreed();
    assert_eq!(leading.on_reply(&old, Tick(5), slot_of), ReplyOutcome::Stale, "the same once more");
    let beyond = BeatReply { seq: 99, ..old.clone() };
    assert_eq!(leading.on_reply(&beyond, Tick(5), slot_of), ReplyOutcome::Stale);
    assert_eq!(leading.members(), [5]);
    leading.reset();
    assert!(leading.members().is_empty());
    add(&mut leading, 5);
    let beat = leading.beat(1, Tick(6));
    assert!(beat.epoch > old.epoch && beat.seq == old.seq);
    assert_eq!(leading.on_reply(&old, Tick(7), slot_of), ReplyOutcome::Stale);
    assert_eq!(leading.seen(5), None);
}

#[test]
fn a_peer_that_restarted_or_forgot_breaks_the_set() {
    let changed = |change: fn(&mut BeatReply)| {
        let (mut leading, _) = agreed();
        let mut reply = reply(&leading.beat(6, Tick(6)));
        change(&mut reply);
        leading.on_reply(&reply, Tick(7), slot_of)
    };
    assert_eq!(changed(|_| ()), accepted(&[]));
    assert_eq!(changed(|r| r.incarnation = 8), ReplyOutcome::Broken);
    assert_eq!(changed(|r| r.known = false), ReplyOutcome::Broken);
    assert_eq!(changed(|r| r.version = 0), ReplyOutcome::Broken);
    assert_eq!(changed(|r| r.version = u64::MAX), ReplyOutcome::Broken);
}

#[test]
fn a_group_that_left_stays_out_until_it_is_added_again() {
    let (mut leading, _) = agreed();
    let first = leading.beat(6, Tick(6));
    let second = leading.beat(7, Tick(7));
    let left = BeatReply { left: vec![GroupId(5), GroupId(200)], ..reply(&first) };
    let out = ReplyOutcome::Accepted { agreed: Vec::new(), left: vec![GroupId(5)] };
    assert_eq!(leading.on_reply(&left, Tick(8), slot_of), out);
    assert!(!leading.is_member(5));
    add(&mut leading, 5);
    // This reply was sent before the peer could know that the group rejoined the set.
    let late = BeatReply { left: vec![GroupId(5)], ..reply(&second) };
    assert_eq!(leading.on_reply(&late, Tick(9), slot_of), accepted(&[]));
    assert!(leading.is_member(5));
    let changes = leading.beat(10, Tick(10)).changes;
    let again = CoverChange::Cover { group: GroupId(5), term: Term(1) };
    assert_eq!(changes, [CoverChange::Uncover { group: GroupId(5) }, again]);
}

fn beat(session: u64, seq: u64, base: u64, groups: &[u64]) -> Beat {
    let add = |group: &u64| CoverChange::Cover { group: GroupId(*group), term: Term(1) };
    let epoch = Epoch { incarnation: 3, session };
    Beat { epoch, seq, base, changes: groups.iter().map(add).collect() }
}

#[test]
fn changes_are_applied_once_and_in_order() {
    let mut following = Following::default();
    let new_from = |n| BeatOutcome::Accepted { new_from: n };
    assert_eq!(following.beat(&beat(1, 1, 0, &[5]), Tick(1)), new_from(0));
    assert_eq!(following.beat(&beat(1, 1, 0, &[5]), Tick(2)), BeatOutcome::Stale, "repeated");
    assert_eq!(following.beat(&beat(1, 4, 0, &[5, 6]), Tick(3)), new_from(1));
    assert_eq!(following.beat(&beat(1, 3, 0, &[5]), Tick(4)), BeatOutcome::Stale, "overtaken");
    assert_eq!(following.heard(), Tick(3));
    let reply = following.take_reply(9).map(|a| (a.seq, a.version, a.known));
    assert_eq!((reply, following.has_reply()), (Some((4, 2, true)), false));
}

#[test]
fn an_unknown_set_is_not_confirmed() {
    // This node has restarted, so it lacks the heartbeat's base version.
    let mut following = Following::default();
    assert_eq!(following.beat(&beat(1, 5, 2, &[7]), Tick(1)), BeatOutcome::Unknown);
    following.forget();
    assert_eq!(following.take_reply(9).map(|a| a.known), Some(false));
    assert_eq!(following.beat(&beat(1, 6, 0, &[7]), Tick(2)), BeatOutcome::Unknown, "and stays so");
    // The set stays unknown until the sender starts a new epoch.
    assert!(following.is_superseded(&beat(2, 1, 0, &[7])));
    assert_eq!(
        following.beat(&beat(2, 1, 0, &[7]), Tick(3)),
        BeatOutcome::Accepted { new_from: 0 }
    );
    assert_eq!(following.beat(&beat(1, 9, 0, &[7]), Tick(4)), BeatOutcome::Stale, "of the old set");
}

#[test]
fn replies_list_a_group_that_left_until_the_leader_removes_it() {
    let mut following = Following::default();
    following.beat(&beat(1, 1, 0, &[7, 5]), Tick(1));
    following.leave(GroupId(7));
    following.leave(GroupId(5));
    for seq in 2..4 {
        assert_eq!(following.take_reply(9).map(|a| a.left), Some(vec![GroupId(5), GroupId(7)]));
        following.beat(&beat(1, seq, 2, &[]), Tick(seq));
    }
    following.drop(GroupId(5));
    assert_eq!(following.take_reply(9).map(|a| a.left), Some(vec![GroupId(7)]));
}

#[test]
fn changes_per_heartbeat_are_bounded() {
    let mut leading = Leading::new(3);
    for slot in 0..5000 {
        leading.add(slot, GroupId(u64::from(slot)), Term(1));
    }
    let first = leading.beat(1, Tick(1));
    assert!(first.changes.len() < 5000);
    leading.on_reply(&reply(&first), Tick(2), |g| u32::try_from(g.0).ok());
    let second = leading.beat(3, Tick(3));
    assert_eq!(second.base, first.changes.len() as u64);
    assert_eq!(first.changes.len() + second.changes.len(), 5000);
}
