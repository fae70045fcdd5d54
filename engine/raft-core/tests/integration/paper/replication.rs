//! Chapter 3.5, 3.6, 3.8: the log.

use raft_core::{Event, Index, Message, Role};

use crate::common::id;
use crate::common::solo::{
    Solo, accepted, append, appends, config, disk_with, entry, heartbeat, rejected,
};

/// 3.5: a proposal is appended to the log and sent to all followers in parallel.
#[test]
fn a_proposal_goes_to_every_follower() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.step(3, accepted(1, 1));
    s.take();
    assert_eq!(s.propose("a"), id(1, 2));
    let sent = s.take();
    for to in [2, 3] {
        let to_one: Vec<_> = sent.iter().filter(|m| m.0 == to).map(|m| m.1.clone()).collect();
        assert_eq!(appends(&to_one), [(id(1, 1), 1, id(1, 2))]);
    }
}

/// 3.5: a current-term entry is committed when a majority of the voters, including the leader, have
/// it. Each voter counts once.
#[test]
fn a_majority_commits() {
    let mut s = Solo::leader(&[1, 2, 3, 4, 5]);
    s.propose("a");
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.commit(), Index(0));
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.commit(), Index(0), "a voter is counted once");
    s.step(3, accepted(1, 1));
    assert_eq!(s.core.commit(), Index(1));
    s.step(4, accepted(1, 2));
    assert_eq!(s.core.commit(), Index(2));
    let applied: Vec<_> = s.applied.iter().map(|e| e.id).collect();
    assert_eq!(applied, [id(1, 1), id(1, 2)]);
}

/// 3.5: committing an entry commits all preceding entries, including those of earlier leaders.
#[test]
fn committing_an_entry_commits_those_before_it() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3], &[1, 2, 2], 0));
    s.step(2, accepted(3, 4));
    assert_eq!((s.core.commit(), s.applied.len()), (Index(4), 4));
}

/// 3.5: appends and heartbeats carry the commit index, and followers apply up to it.
#[test]
fn followers_learn_the_commit_index() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.take();
    s.ticks(1);
    assert_eq!(
        appends(&s.take_for(2)),
        [(id(1, 1), 1, id(1, 1))],
        "within a tick, if nothing else"
    );

    let mut f = Solo::new(&[1, 2, 3]);
    f.step(2, append(1, id(0, 0), 1, &[(1, 1), (1, 2)]));
    assert_eq!(f.applied, [entry(1, 1)]);
    f.step(2, heartbeat(1, 2, 0));
    assert_eq!(f.applied, [entry(1, 1), entry(1, 2)]);
}

/// Figure 3.1, AppendEntries 5: a follower commits no further than the end of the append, since its
/// later entries have not been checked.
#[test]
fn a_follower_commits_only_matched_entries() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 1, 1], 0));
    f.step(2, append(2, id(1, 2), 4, &[]));
    assert_eq!(f.take(), [(2, accepted(2, 2))]);
    assert_eq!(f.core.commit(), Index(2));
}

/// 3.5: an append is rejected if the preceding entry is missing or has another term. The reply has
/// a hint of where the logs may match.
#[test]
fn a_follower_rejects_an_append_without_the_previous_entry() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 2], 0));
    f.step(2, append(5, id(4, 6), 0, &[(5, 7)]));
    assert_eq!(f.take(), [(2, rejected(5, 6, id(2, 3), 3))]);
    f.step(2, append(5, id(1, 3), 0, &[(5, 4)]));
    assert_eq!(f.take(), [(2, rejected(5, 3, id(1, 2), 3))], "the hint skips the whole term");
    assert_eq!(f.last(), id(2, 3));
}

/// 3.5: the leader's entries overwrite a follower's log from the first conflict on. Earlier entries
/// are kept.
#[test]
fn a_conflict_is_replaced_from_the_first_difference_on() {
    let mut f = Solo::on(config(), disk_with(&[1, 2, 3], &[1, 1, 2, 2, 2], 1));
    f.step(2, append(3, id(1, 2), 1, &[(3, 3), (3, 4)]));
    assert_eq!(f.take(), [(2, accepted(3, 4))]);
    assert_eq!(f.last(), id(3, 4));
    let ids: Vec<_> = f.disk.view().entries.iter().map(|e| e.id).collect();
    assert_eq!(ids, [id(1, 1), id(1, 2), id(3, 3), id(3, 4)]);
}

/// 3.5: a rejection includes a term, and both sides skip whole terms. It takes at most one probe
/// per term, whichever log has more terms.
#[test]
fn a_leader_finds_the_point_of_agreement_in_few_probes() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3], &[1, 1, 4, 4, 5, 5, 6, 6, 6], 0));
    assert_eq!(appends(&s.take_for(2))[0].0, id(6, 9));
    // The follower has terms 1 1 1 2 2 2 3 3 3 3 3, and its hint is in term 3.
    s.step(2, rejected(7, 9, id(3, 9), 11));
    assert_eq!(appends(&s.take_for(2)), [(id(1, 2), 0, id(7, 10))], "ours skips 4, 5 and 6");
    s.step(2, accepted(7, 10));
    s.propose("a");
    assert_eq!(appends(&s.take_for(2)), [(id(7, 10), 10, id(7, 11))]);
}

/// 3.5, 3.8: appends are retried, so they may arrive twice or late. A repeated append truncates
/// nothing, and gets the same reply.
#[test]
fn repeated_and_reordered_appends_change_nothing() {
    let mut f = Solo::new(&[1, 2, 3]);
    let whole = append(1, id(0, 0), 2, &[(1, 1), (1, 2), (1, 3)]);
    f.step(2, whole.clone());
    let last = f.last();
    f.step(2, append(1, id(0, 0), 1, &[(1, 1)]));
    assert_eq!(f.last(), last, "a delayed prefix does not truncate");
    f.step(2, append(1, id(1, 2), 0, &[]));
    f.step(2, whole);
    assert_eq!((f.last(), f.core.commit()), (id(1, 3), Index(2)));
    let answers: Vec<_> = f.take().into_iter().map(|(_, m)| m).collect();
    assert_eq!(answers, [accepted(1, 3), accepted(1, 2), accepted(1, 2), accepted(1, 3)]);
    assert_eq!(f.applied.len(), 2);
}

/// 3.6.2, figure 3.7: an entry of an older term is not committed by being on a majority, only by
/// the commit of a later current-term entry.
#[test]
fn an_old_entry_on_a_majority_is_not_committed_by_counting() {
    let mut s = Solo::leader_on(config(), disk_with(&[1, 2, 3, 4, 5], &[1, 2], 1));
    assert_eq!(s.last(), id(3, 3));
    s.step(2, accepted(3, 2));
    s.step(3, accepted(3, 2));
    assert_eq!(s.core.commit(), Index(1));
    s.step(2, accepted(3, 3));
    s.step(3, accepted(3, 3));
    assert_eq!(s.core.commit(), Index(3));
}

/// Figure 3.2, Leader Append-Only: a leader never overwrites its log. An append in its own term can
/// only come from a second leader, and is a fault.
#[test]
fn a_second_leader_of_one_term_stops_the_replica() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, append(1, id(0, 0), 0, &[(1, 1)]));
    assert!(s.core.is_stopped());
    assert!(s.events.iter().any(|e| matches!(e, Event::Fault(_))));
    assert_eq!(s.core.next_deadline(), None);
}

/// Figure 3.7: an overwritten proposal may still be committed; it is lost once another entry is
/// committed in its place, and not before.
#[test]
fn a_proposal_is_lost_when_another_entry_is_committed_in_its_place() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.propose("a");
    let b = s.propose("b");
    s.step(2, append(2, id(1, 2), 1, &[(2, 3)]));
    assert_eq!(s.core.role(), Role::Follower);
    let lost = |s: &Solo| {
        let lost = |e: &Event| {
            if let Event::Lost { id } = e { Some(*id) } else { None }
        };
        s.events.iter().filter_map(lost).collect::<Vec<_>>()
    };
    assert_eq!(lost(&s), [], "overwritten, not yet lost");
    s.step(2, heartbeat(2, 3, 0));
    assert_eq!(lost(&s), [b], "the first was committed after all");
}

/// 3.8: a follower acknowledges only durable entries, and replies to heartbeats in the meantime.
#[test]
fn an_acknowledgement_is_sent_only_when_durable() {
    let mut f = Solo::new(&[1, 2, 3]);
    f.auto_sync = false;
    f.step(2, append(1, id(0, 0), 0, &[(1, 1)]));
    f.step(2, append(1, id(1, 1), 0, &[(1, 2)]));
    assert_eq!(f.take(), []);
    f.sync_one();
    f.turn();
    assert_eq!(f.take(), [(2, accepted(1, 1))]);
    f.step(2, heartbeat(1, 0, 5));
    assert!(matches!(f.take()[..], [(2, Message::HeartbeatReply(_))]), "entries do not delay it");
    f.sync_one();
    f.turn();
    assert_eq!(f.take(), [(2, accepted(1, 2))]);
}

/// 10.2.1: the leader sends entries in parallel with its own write, and counts itself once that
/// completes.
#[test]
fn the_leader_sends_before_its_own_disk_is_done() {
    let mut s = Solo::leader(&[1, 2, 3]);
    s.step(2, accepted(1, 1));
    s.auto_sync = false;
    s.take();
    s.propose("a");
    assert_eq!(appends(&s.take_for(2)), [(id(1, 1), 1, id(1, 2))]);
    s.step(2, accepted(1, 2));
    assert_eq!(s.core.commit(), Index(1), "two of three have it, one durably");
    s.sync();
    s.turn();
    assert_eq!(s.core.commit(), Index(2));
}
