//! Destroying and recreating groups.

use multi_raft::{CreateError, StepError, Tombstone};
use raft_core::{
    AppendEntries, AppendEntriesReply, AppendOutcome, Entries, GroupId, Index, LogId, Message,
    NodeId, Role, Term, Tick,
};

use crate::common::{Node, Store, config};

const G: GroupId = GroupId(1);

fn led(voters: &[u64]) -> Node {
    let mut node = Node::with_groups(1, 3, voters);
    node.multi.campaign(G).unwrap();
    node.settle();
    node
}

/// An empty `AppendEntries` for an empty log, from the leader of `term`.
fn empty_append(term: u64) -> Message {
    Message::AppendEntries(AppendEntries {
        term: Term(term),
        prev: LogId::default(),
        entries: Entries::default(),
        commit: Index(0),
    })
}

#[test]
fn destroying_a_group_leaves_the_others_running() {
    let mut node = led(&[1]);
    assert_eq!(node.replica(1).role(), Role::Leader);
    let tombstone = node.multi.destroy(G, true).unwrap();
    let last = LogId::new(Term(1), Index(1));
    assert_eq!(tombstone, Tombstone { group: G, term: Term(1), last, gone: true });
    assert!(node.multi.destroy(G, true).is_err(), "once");
    assert_eq!(node.multi.len(), 2);
    assert_eq!(node.multi.groups().collect::<Vec<_>>(), [GroupId(2), GroupId(3)]);
    assert!(node.multi.status(G).is_none());
    assert_eq!(node.multi.step(G, NodeId(2), empty_append(9)), Err(StepError::UnknownGroup));
    assert_eq!(node.multi.create(G, config(), Store::new(&[1])), Err(CreateError::Destroyed));
    let later = Store::in_term(&[1], 7);
    assert_eq!(node.multi.create(G, config(), later), Err(CreateError::Destroyed), "in no term");
    node.multi.campaign(GroupId(2)).unwrap();
    node.settle();
    assert_eq!(node.replica(2).role(), Role::Leader);
}

#[test]
fn the_next_generation_inherits_no_state() {
    let mut node = led(&[1]);
    node.propose(1, "old");
    node.poll();
    // The old generation's write is still in flight when the new one takes its slot.
    node.multi.destroy(G, true).unwrap();
    node.stores.remove(&G);
    let next = G.next_generation().unwrap();
    let store = Store::new(&[1]);
    node.multi.create(next, config(), store.clone()).unwrap();
    node.stores.insert(next, store.clone());
    node.multi.campaign(next).unwrap();
    node.poll();
    node.sync(1);
    node.poll();
    let status = node.multi.status(next).unwrap();
    assert_eq!(status.soft.role, Role::Candidate, "its own vote is not durable yet");
    node.settle();
    let status = node.multi.status(next).unwrap();
    assert_eq!((status.soft.role, status.hard.term), (Role::Leader, Term(1)));
    assert_eq!(store.log().len(), 1, "the empty entry of the new leader alone");
    assert_eq!(node.multi.len(), 3);
    assert_eq!(node.multi.create(G, config(), Store::new(&[1])), Err(CreateError::Destroyed));
}

#[test]
fn a_reused_slot_inherits_no_timer_or_dirty_flag() {
    let mut node = led(&[1, 2, 3]);
    // It campaigns and has not been polled: its slot is dirty and its timer is set.
    node.multi.campaign(G).unwrap();
    node.multi.destroy(G, true).unwrap();
    assert!(!node.poll(), "nothing of it comes out");
    let next = G.next_generation().unwrap();
    node.multi.create(next, config(), Store::new(&[1, 2, 3])).unwrap();
    node.stores.insert(next, Store::new(&[1, 2, 3]));
    let before = node.multi.status(next).unwrap();
    node.multi.advance_to(Tick(5));
    node.poll();
    assert_eq!(node.multi.status(next).unwrap(), before, "its own time has not come");
    node.multi.advance_to(Tick(30));
    node.settle();
    assert_eq!(node.multi.status(next).unwrap().soft.role, Role::PreCandidate);
}

#[test]
fn a_replica_comes_back_only_in_a_later_term() {
    let mut node = Node::with_groups(1, 1, &[1, 2, 3]);
    node.multi.step(G, NodeId(2), empty_append(5)).unwrap();
    node.settle();
    let tombstone = node.multi.destroy(G, false).unwrap();
    let last = LogId::default();
    assert_eq!(tombstone, Tombstone { group: G, term: Term(5), last, gone: false });
    let buried = Term(5);
    let same = Store::in_term(&[], 5);
    let refused = node.multi.create(G, config(), same);
    assert_eq!(refused, Err(CreateError::TermBehind { buried }));
    let store = Store::in_term(&[], 6);
    node.stores.insert(G, store.clone());
    node.multi.create(G, config(), store).unwrap();
    // The old leader's match index is no longer valid, so the reply must make it step down.
    node.multi.step(G, NodeId(2), empty_append(5)).unwrap();
    node.poll();
    let (_, answer) = &node.outbox.pop().unwrap().messages[0];
    let stale = AppendEntriesReply { term: Term(6), outcome: AppendOutcome::Stale };
    assert_eq!(*answer, Message::AppendEntriesReply(stale));
    node.multi.step(G, NodeId(2), empty_append(7)).unwrap();
    node.settle();
    assert_eq!(node.multi.leader(G), Some(NodeId(2)));
    // Without members it never campaigns.
    node.multi.campaign(G).unwrap();
    node.multi.advance_to(Tick(1000));
    node.settle();
    assert_eq!(node.replica(1).term(), Term(7));
}

#[test]
fn restored_tombstones_are_enforced() {
    let mut node = Node::new(1);
    let next = G.next_generation().unwrap();
    node.multi.add_tombstone(Tombstone::of_term(next, Term(3), true));
    // The tombstone of an earlier generation is ignored.
    node.multi.add_tombstone(Tombstone::of_term(G, Term(9), true));
    for dead in [G, next] {
        assert_eq!(
            node.multi.create(dead, config(), Store::new(&[1])),
            Err(CreateError::Destroyed)
        );
    }
    assert_eq!(node.multi.tombstones().map(|t| t.group).collect::<Vec<_>>(), [next]);
    let third = next.next_generation().unwrap();
    node.multi.create(third, config(), Store::new(&[1])).unwrap();
    assert_eq!(node.multi.tombstone(third).unwrap().group, next);
    // A replica that was only removed here, of a group that was then destroyed.
    let other = GroupId(2);
    node.multi.add_tombstone(Tombstone::of_term(other, Term(3), false));
    node.multi.add_tombstone(Tombstone::of_term(other, Term(0), true));
    let later = Store::in_term(&[1], 9);
    assert_eq!(node.multi.create(other, config(), later), Err(CreateError::Destroyed));
}
