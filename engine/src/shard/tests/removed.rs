//! Removed replicas, and how they learn of their removal.

use super::cluster::{Cluster, GROUP, Member, caller};
use super::members::{admin, found, remove, said};
use super::*;
use crate::api::admin::{AdminError, AdminOp};
use crate::api::request::RequestError;
use crate::shard::membership::catalogue::Catalogue;
use crate::shard::membership::control::ControlMessage;
use crate::shard::snapshot::jobs::SnapshotJob;
use bytes::Bytes;
use raft_core::{
    AppendEntriesReply, AppendOutcome, ConfChange, ConfStep, Heartbeat, Index, Message, Term,
};

#[test]
fn a_removed_replica_is_told_so_and_ends() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.settle();
    cluster.disconnect = Some(2);
    admin(&mut cluster, 0, 2, remove(3));
    cluster.pass(300);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_some(), "it has not heard");
    cluster.disconnect = None;
    cluster.pass(200);
    let notes = std::mem::take(&mut cluster.members[0].world.notes);
    let gone = |(to, note): &(NodeId, ControlMessage)| {
        *to == NodeId(3) && matches!(note, ControlMessage::Gone { group: GROUP, gone: false, .. })
    };
    let (_, note) = notes.into_iter().find(gone).expect("the leader tells it");
    let others = &cluster.members[1].world.notes;
    assert!(!others.iter().any(gone), "who does not lead may not know that it is back");
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.noted(NodeId(1), note.clone(), world);
    cluster.settle();
    let Member { shard, world, .. } = &mut cluster.members[2];
    assert!(shard.ctx.replicas.get(GROUP).is_none());
    assert_eq!(world.deleted, [GROUP]);
    assert!(world.jobs.iter().any(|job| matches!(job, SnapshotJob::Forget { group: GROUP })));
    assert_eq!(Catalogue::read(&world.records).unwrap().tombstones().count(), 1);
    // Messages that are still in flight do not recreate the replica.
    let heartbeat = Heartbeat { term: Term(1), commit: Index(0), round: 0 };
    shard.step(GROUP, NodeId(1), Message::Heartbeat(heartbeat));
    cluster.settle();
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none());
    // A member ignores a removal notice from a stale leader.
    let Member { shard, world, .. } = &mut cluster.members[1];
    shard.noted(
        NodeId(3),
        ControlMessage::Gone { group: GROUP, epoch: Index(1), gone: false },
        world,
    );
    assert!(shard.ctx.replicas.get(GROUP).is_some());
}

/// Delivers control messages between the nodes until there are none left.
fn spread_notes(cluster: &mut Cluster) {
    loop {
        cluster.settle();
        let told = |(place, member): (usize, &mut Member)| {
            let notes = std::mem::take(&mut member.world.notes).into_iter();
            notes.map(move |(to, note)| (place, to, note)).collect::<Vec<_>>()
        };
        let notes: Vec<_> = cluster.members.iter_mut().enumerate().flat_map(told).collect();
        if notes.is_empty() {
            return;
        }
        for (from, to, note) in notes {
            let there = to.0 as usize - 1;
            if cluster.disconnect.is_none_or(|cut| cut != from && cut != there) {
                let Member { shard, world, .. } = &mut cluster.members[there];
                shard.noted(NodeId(from as u64 + 1), note, world);
            }
        }
    }
}

/// A learner never requests votes, so no reply would tell it of its removal.
#[test]
fn a_learner_that_was_removed_while_it_was_away_ends_when_it_is_back() {
    let mut cluster = Cluster::led();
    let demote = ConfChange::new([ConfStep::AddLearner(NodeId(3))]);
    admin(&mut cluster, 0, 1, AdminOp::Change { change: demote, epoch: None });
    cluster.pass(30);
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_some(), "a learner is a member");
    cluster.disconnect = Some(2);
    admin(&mut cluster, 0, 2, remove(3));
    spread_notes(&mut cluster);
    cluster.restart(2);
    cluster.disconnect = None;
    cluster.members[0].shard.greet(NodeId(3));
    spread_notes(&mut cluster);
    let Member { shard, world, .. } = &mut cluster.members[2];
    assert!(shard.ctx.replicas.get(GROUP).is_none());
    assert_eq!(world.deleted, [GROUP]);
}

/// The next leader may have added the replica again.
#[test]
fn who_may_have_been_deposed_ends_no_replica() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(2);
    admin(&mut cluster, 0, 1, remove(3));
    // The leader can no longer rule out that another node leads.
    cluster.disconnect = Some(1);
    let Member { shard, world, .. } = &mut cluster.members[0];
    world.notes.clear();
    shard.greet(NodeId(3));
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_some());
    cluster.disconnect = None;
    cluster.pass(30);
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none(), "now it is certain");
}

#[test]
fn a_removed_replica_redirects_to_the_leader_that_was_announced_while_it_voted() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[2];
    let led = ControlMessage::Led { group: GROUP, term: Term(9), voters: vec![NodeId(2)] };
    shard.noted(NodeId(2), led, world);
    assert_eq!(shard.ctx.view.leader(GROUP), Some(NodeId(1)));
    shard.destroy_replica(GROUP, false, Vec::new(), world);
    assert_eq!(shard.ctx.view.leader(GROUP), Some(NodeId(2)));
}

#[test]
fn a_deposed_leader_does_not_replace_the_announced_one() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.destroy_replica(GROUP, false, Vec::new(), world);
    let led = ControlMessage::Led { group: GROUP, term: Term(9), voters: vec![NodeId(2)] };
    shard.noted(NodeId(2), led, world);
    for (term, leader) in [(8, 2), (10, 1)] {
        let heartbeat = Heartbeat { term: Term(term), commit: Index(0), round: 0 };
        shard.step(GROUP, NodeId(1), Message::Heartbeat(heartbeat));
        assert_eq!(shard.ctx.view.leader(GROUP), Some(NodeId(leader)));
    }
}

/// A node that reconnects is notified about thousands of groups at once.
#[test]
fn what_a_lane_cannot_take_is_told_later() {
    let mut cluster = Cluster::led();
    admin(&mut cluster, 0, 1, remove(3));
    let Member { shard, world, .. } = &mut cluster.members[0];
    world.notes.clear();
    world.lanes_are_full = true;
    shard.greet(NodeId(3));
    shard.turn(world);
    assert_eq!(world.notes, []);
    world.lanes_are_full = false;
    shard.turn(world);
    let led = |(to, note): &(NodeId, ControlMessage)| {
        *to == NodeId(3) && matches!(note, ControlMessage::Led { .. })
    };
    assert!(world.notes.iter().any(led), "{:?}", world.notes);
}

/// The leader may learn of a replica before it has added it.
#[test]
fn a_replica_that_waits_to_be_added_is_not_ended() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    admin(&mut cluster, 0, 1, remove(3));
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none(), "it was told at once");
    admin(&mut cluster, 2, 1, AdminOp::Join);
    cluster.members[0].shard.greet(NodeId(3));
    spread_notes(&mut cluster);
    let Member { shard, world, .. } = &mut cluster.members[2];
    let gone = ControlMessage::Gone { group: GROUP, epoch: Index(9), gone: false };
    shard.noted(NodeId(1), gone, world);
    assert!(shard.ctx.replicas.get(GROUP).is_some());
}

/// A node that was disconnected knows of the removal, but not that the replica was added again.
#[test]
fn a_replica_that_catches_up_is_not_ended_by_who_was_away() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(2);
    admin(&mut cluster, 0, 1, remove(3));
    let removed = Index(said(&cluster, 0, 1).parse().unwrap());
    let add = ConfChange::new([ConfStep::AddLearner(NodeId(3))]);
    admin(&mut cluster, 0, 2, AdminOp::Change { change: add, epoch: None });
    let status = cluster.members[0].shard.ctx.raft.status(GROUP).unwrap();
    // The first message from the leader, which does not yet know how short this log is. The entry
    // that adds this node may not be committed yet.
    let probe = raft_core::AppendEntries {
        term: status.hard.term,
        prev: status.last,
        commit: removed,
        entries: Default::default(),
    };
    let Member { shard, world, .. } = &mut cluster.members[2];
    shard.step(GROUP, NodeId(1), Message::AppendEntries(probe));
    let gone = ControlMessage::Gone { group: GROUP, epoch: removed.next(), gone: false };
    shard.noted(NodeId(2), gone, world);
    assert!(shard.ctx.replicas.get(GROUP).is_some());
    cluster.disconnect = None;
    cluster.pass(50);
    let learner = cluster.members[2].shard.ctx.raft.replica(GROUP).unwrap();
    assert_eq!(learner.conf().learners, [NodeId(3)]);
}

/// A leader that removed itself while disconnected knows only that the removal was proposed, not
/// that it was committed.
#[test]
fn who_removed_itself_in_vain_is_still_a_member() {
    let mut cluster = Cluster::led();
    admin(&mut cluster, 0, 1, remove(2));
    let epoch = Index(said(&cluster, 0, 1).parse().unwrap());
    cluster.disconnect = Some(0);
    cluster.ask(0, 2, Op::Admin(Box::new(remove(1))));
    cluster.pass(300);
    let Member { shard, world, .. } = &mut cluster.members[0];
    assert!(!shard.ctx.raft.replica(GROUP).unwrap().conf().contains(NodeId(1)));
    // One notice from a node that has not seen that configuration, and one with a newer epoch.
    shard.noted(NodeId(2), ControlMessage::Gone { group: GROUP, epoch, gone: false }, world);
    assert!(shard.ctx.replicas.get(GROUP).is_some());
    shard.noted(
        NodeId(3),
        ControlMessage::Gone { group: GROUP, epoch: epoch.next(), gone: false },
        world,
    );
    assert!(shard.ctx.replicas.get(GROUP).is_none());
}

/// Returns a cluster whose leader has proposed a write and then its own removal, and has synced
/// neither.
fn removing_a_stalled_leader(disconnect: Option<usize>) -> Cluster {
    let mut cluster = Cluster::led();
    cluster.disconnect = disconnect;
    cluster.members[0].world.stalled_at = Some(cluster.members[0].world.mark);
    cluster.write(0, 1);
    cluster.settle();
    admin(&mut cluster, 0, 2, remove(1));
    cluster
}

#[test]
fn a_leader_with_a_stalled_disk_reports_its_committed_removal() {
    for is_destroyed in [true, false] {
        let mut cluster = removing_a_stalled_leader(None);
        if is_destroyed {
            spread_notes(&mut cluster);
        } else {
            cluster.pass(300);
        }
        assert_eq!(cluster.members[0].shard.ctx.replicas.get(GROUP).is_none(), is_destroyed);
        let epoch = cluster.members[1].shard.ctx.raft.replica(GROUP).unwrap().conf_index();
        assert_eq!(said(&cluster, 0, 2), epoch.to_string());
        // Only the state machine knows the reply to a command.
        assert!(matches!(cluster.outcome(0, 1), Some(Err(RequestError::Uncertain { .. }))));
    }
}

#[test]
fn an_uncommitted_removal_stays_uncertain() {
    let mut cluster = removing_a_stalled_leader(Some(2));
    let Member { shard, world, .. } = &mut cluster.members[0];
    shard.end(world);
    assert!(matches!(cluster.outcome(0, 2), Some(Err(RequestError::Uncertain { .. }))));
}

fn destroy(cluster: &mut Cluster, place: usize) {
    admin(cluster, place, 90, AdminOp::Drop { epoch: Index(0), gone: true });
    assert_eq!(said(cluster, place, 90), "ok");
}

/// The replicas that missed a group's destruction may be enough to elect a leader.
#[test]
fn a_destroyed_group_ends_where_it_is_led() {
    let mut cluster = Cluster::led();
    destroy(&mut cluster, 2);
    for _ in 0..4 {
        cluster.pass(100);
        spread_notes(&mut cluster);
    }
    assert!(
        cluster.members.iter_mut().all(|member| member.shard.ctx.replicas.get(GROUP).is_none())
    );
}

/// A sole voter sends no messages to the other replicas of its group.
#[test]
fn a_joining_replica_learns_at_a_reconnection_that_its_group_was_destroyed() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    admin(&mut cluster, 0, 1, remove(3));
    spread_notes(&mut cluster);
    admin(&mut cluster, 2, 1, AdminOp::Join);
    destroy(&mut cluster, 0);
    cluster.members[0].world.notes.clear();
    cluster.pass(300);
    assert!(
        cluster.members[2].shard.ctx.replicas.get(GROUP).is_some(),
        "the announcement was lost"
    );
    cluster.members[0].shard.greet(NodeId(3));
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none());
}

#[test]
fn a_destroyed_group_ends_where_it_has_its_only_voter() {
    let mut cluster = Cluster::led();
    for (ticket, node) in [(1, 2), (2, 3)] {
        admin(&mut cluster, 0, ticket, remove(node));
        cluster.pass(30);
        spread_notes(&mut cluster);
    }
    cluster.disconnect = Some(0);
    destroy(&mut cluster, 1);
    cluster.disconnect = None;
    assert!(cluster.members[0].shard.ctx.replicas.get_mut(GROUP).unwrap().leading);
    cluster.members[0].shard.greet(NodeId(2));
    spread_notes(&mut cluster);
    assert!(cluster.members[0].shard.ctx.replicas.get(GROUP).is_none());
}

/// A leader may learn in one turn that its change is committed and that its term is over.
#[test]
fn who_was_deposed_does_not_say_that_it_leads_the_next_term() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(0);
    cluster.ask(0, 1, Op::Admin(Box::new(remove(3))));
    cluster.settle();
    let Member { shard, world, .. } = &mut cluster.members[0];
    world.notes.clear();
    let matched = shard.ctx.raft.status(GROUP).unwrap().last.index;
    let outcome = AppendOutcome::Accepted { matched };
    let reply = AppendEntriesReply { term: Term(1), outcome };
    shard.step(GROUP, NodeId(2), Message::AppendEntriesReply(reply));
    let heartbeat = Heartbeat { term: Term(2), commit: Index(0), round: 0 };
    shard.step(GROUP, NodeId(2), Message::Heartbeat(heartbeat));
    shard.turn(world);
    assert_eq!(shard.ctx.raft.status(GROUP).unwrap().hard.commit, matched);
    assert_eq!(world.notes, []);
}

/// An operator's typo must not destroy a healthy group.
#[test]
fn a_step_for_a_later_life_ends_no_earlier_one() {
    let mut cluster = Cluster::led();
    let later = GROUP.next_generation().unwrap();
    let refused = Err(RequestError::Refused(AdminError::Life));
    let steps = [
        AdminOp::Join,
        AdminOp::Drop { epoch: Index(99), gone: false },
        AdminOp::Drop { epoch: Index(0), gone: true },
        AdminOp::Create((1..=3).map(NodeId).collect()),
    ];
    // Test a node that has a replica, and a node that only knows the leader.
    for has_replica in [true, false] {
        for (ticket, step) in (1..).zip(&steps) {
            let Member { shard, world, .. } = &mut cluster.members[2];
            shard.admin(later, step.clone(), caller(ticket, true), world);
            assert_eq!(world.outcomes.remove(&ticket), Some(refused.clone()), "{step:?}");
            spread_notes(&mut cluster);
            let Member { shard, world, .. } = &mut cluster.members[2];
            assert_eq!(shard.ctx.replicas.get(GROUP).is_some(), has_replica);
            let origins = Catalogue::read(&world.records).unwrap();
            assert!(!origins.is_dead(GROUP) || !has_replica, "it would end at the next start");
            cluster.members[0].shard.greet(NodeId(3));
            spread_notes(&mut cluster);
            assert!(cluster.members[0].shard.ctx.replicas.get(GROUP).is_some());
        }
        cluster.members[0].world.outcomes.clear();
        admin(&mut cluster, 0, 100, remove(3));
        spread_notes(&mut cluster);
    }
}

/// A node that has just started knows of no group but those it holds.
#[test]
fn what_nobody_has_heard_of_is_not_known_to_be_over() {
    let mut cluster = Cluster::led();
    let Member { shard, world, .. } = &mut cluster.members[2];
    for (ticket, group) in [(1, GroupId(9)), (2, GroupId(8).next_generation().unwrap())] {
        let destroy = AdminOp::Drop { epoch: Index(0), gone: true };
        shard.admin(group, destroy, caller(ticket, true), world);
    }
    cluster.settle();
    assert_eq!((said(&cluster, 2, 1), said(&cluster, 2, 2)), ("ok".into(), "ok".into()));
    let catalogue = Catalogue::read(&cluster.members[2].world.records).unwrap();
    assert_eq!(catalogue.tombstones().map(|t| t.group).collect::<Vec<_>>(), [GroupId(9)]);
}

/// Nodes that missed a generation's destruction may still lead it. A new node has no tombstone for
/// that generation.
#[test]
fn who_leads_an_earlier_life_is_not_where_clients_go() {
    let mut cluster = Cluster::led();
    destroy(&mut cluster, 2);
    let Member { shard, world, .. } = &mut cluster.members[2];
    let [earlier, later] = [GroupId(9), GroupId(9).next_generation().unwrap()];
    let voters = vec![NodeId(1)];
    shard.noted(NodeId(1), ControlMessage::Led { group: later, term: Term(1), voters }, world);
    let voters = vec![NodeId(2)];
    shard.noted(NodeId(2), ControlMessage::Led { group: earlier, term: Term(7), voters }, world);
    let heartbeat = Heartbeat { term: Term(7), commit: Index(0), round: 0 };
    shard.step(earlier, NodeId(2), Message::Heartbeat(heartbeat));
    assert_eq!(shard.ctx.view.leader(later), Some(NodeId(1)));
    assert_eq!(shard.ctx.view.with_group(later, |group| group.id), Some(later));
}

/// A learner sends nothing unprompted, so no reply would tell it of the destruction.
#[test]
fn who_hears_of_a_later_life_asks_whether_its_own_is_over() {
    let mut cluster = Cluster::led();
    cluster.disconnect = Some(2);
    destroy(&mut cluster, 0);
    cluster.disconnect = None;
    let later = GROUP.next_generation().unwrap();
    // Only the first node knows that the generation was destroyed.
    for (away, ends) in [(0, false), (1, true)] {
        cluster.disconnect = Some(away);
        let Member { shard, world, .. } = &mut cluster.members[2];
        let led = ControlMessage::Led { group: later, term: Term(1), voters: vec![NodeId(2)] };
        shard.noted(NodeId(2), led, world);
        spread_notes(&mut cluster);
        assert_eq!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none(), ends);
    }
}

/// The others know that the earlier generation was destroyed while this node was away.
#[test]
fn a_later_life_comes_when_the_earlier_one_is_known_to_be_over() {
    let mut cluster = Cluster::led();
    found(&mut cluster, 2);
    cluster.disconnect = Some(2);
    destroy(&mut cluster, 0);
    destroy(&mut cluster, 1);
    let later = GROUP.next_generation().unwrap();
    let join = |cluster: &mut Cluster, ticket| {
        let Member { shard, world, .. } = &mut cluster.members[2];
        shard.admin(later, AdminOp::Join, caller(ticket, true), world);
        cluster.settle();
        cluster.outcome(2, ticket).cloned()
    };
    let refused = Err(RequestError::Refused(AdminError::Life));
    assert_eq!(join(&mut cluster, 1), Some(refused.clone()));
    cluster.disconnect = None;
    spread_notes(&mut cluster);
    assert!(cluster.members[2].shard.ctx.replicas.get(GROUP).is_none());
    assert_eq!(join(&mut cluster, 2), Some(refused), "nobody has told of it");
    let Member { shard, world, .. } = &mut cluster.members[2];
    let led = ControlMessage::Led { group: later, term: Term(1), voters: vec![NodeId(1)] };
    shard.noted(NodeId(1), led, world);
    assert_eq!(join(&mut cluster, 3), Some(Ok(Bytes::from_static(b"0"))));
}

#[test]
fn no_part_of_a_shard_names_a_destroyed_group() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    let Member { shard, .. } = &mut cluster.members[0];
    shard.deadlines.schedule_deadline(&shard.ctx, GROUP, u64::MAX - 1);
    assert!(shard.state_naming(GROUP).iter().any(|state| state.starts_with("Deadlines")));
    cluster.settle();
    admin(&mut cluster, 0, 2, AdminOp::Drop { epoch: Index(0), gone: true });
    cluster.pass(1);
    let Member { shard, .. } = &cluster.members[0];
    assert!(shard.ctx.raft.tombstone(GROUP).is_some());
    assert_eq!(shard.state_naming(GROUP), [""; 0]);
}
