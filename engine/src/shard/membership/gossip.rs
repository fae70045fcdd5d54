//! What other nodes tell a shard, and what it tells them of groups and members.

use raft_core::{GroupId, Index, Message, NodeId, ReadId, ReadOutcome, Role, Storage, Term};

use super::LeaderHint;
use super::control::ControlMessage;
use crate::api::view::GroupSpec;
use crate::shard::{Effects, Shard};

/// Notes that wait for lanes, at most: a few for each group of a large shard.
const NOTES_MAX: usize = 1 << 18;

impl<S: Storage> Shard<S> {
    /// Another node has something to say.
    pub(crate) fn noted(&mut self, from: NodeId, note: ControlMessage, io: &mut impl Effects) {
        match note {
            ControlMessage::Nodes(records) => {
                for record in records {
                    let mut table = self.membership.nodes.clone();
                    if table.merge(record.clone()) {
                        self.learn_node(record, Vec::new(), io);
                    }
                }
            }
            ControlMessage::Gone { group, epoch, gone } => {
                let leads = self.replica(group).is_some_and(|replica| replica.leading);
                // Who leads knows its members better, but not that the group was destroyed.
                let ends = match gone {
                    true => self.current_generation(group) == Some(group),
                    false => !leads && self.was_removed(group, epoch),
                };
                if ends {
                    tracing::info!(%group, %from, gone, "this node is no member any more");
                    self.destroy_replica(group, gone, Vec::new(), io);
                }
            }
            ControlMessage::Lacks { group, through } => {
                self.send_repair_snapshot(from, group, through, io)
            }
            ControlMessage::Holds { group } => {
                if !self.notify_destroyed(group, from) {
                    self.check_membership(group, from);
                }
            }
            ControlMessage::Led { group, term, voters } => {
                self.learn_leader(from, group, term, voters)
            }
            ControlMessage::Load { led, draining } => self.balance.heard(from, led, draining),
        }
    }

    fn learn_leader(&mut self, leader: NodeId, group: GroupId, term: Term, voters: Vec<NodeId>) {
        let votes_here = self.voters(group).contains(&self.node);
        let known = self.membership.leader_hints.get(&group.number()).copied();
        let is_old = known.is_some_and(|known| (known.group, known.term) > (group, term));
        if self.notify_destroyed(group, leader) || is_old || self.is_superseded(group) {
            return;
        }
        self.query_previous_generation(group);
        if self.was_added(group) {
            // Who has no vote never asks for others, and would not be told by them.
            self.membership.send(leader, ControlMessage::Holds { group });
        }
        if votes_here {
            return;
        }
        self.membership.leader_hints.insert(group.number(), LeaderHint { group, term, leader });
        self.view.note_group(GroupSpec { id: group, replicas: voters });
        self.view.note_leader(group, Some(leader));
    }

    /// A message for a group that has no replica here: its sender may be what is left of it.
    ///
    /// A leader may count on a replica here, and gets none all the same. This node may have had one
    /// and lost it with its disk: an empty one would vote a second time in a term, and for a leader
    /// that lacks what the lost one acknowledged. Only who changes the members knows that there was
    /// none, and says so with [`AdminOp::Join`]. Until then callers are sent to that leader.
    pub(in crate::shard) fn step_unknown(
        &mut self,
        group: GroupId,
        from: NodeId,
        message: &Message,
    ) {
        let leads = matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_));
        if !self.notify_destroyed(group, from) && leads && !self.is_superseded(group) {
            self.view.note_leader(group, Some(from));
        }
    }

    /// Tells who speaks of a group that was destroyed that it was. Whether it was.
    fn notify_destroyed(&mut self, group: GroupId, to: NodeId) -> bool {
        let tombstone = self.raft.tombstone(group);
        let gone = tombstone.is_some_and(|t| t.group > group || t.group == group && t.gone);
        if gone {
            self.membership.send(to, ControlMessage::Gone { group, epoch: Index(0), gone });
        }
        gone
    }

    /// Whether it is too early for a step towards this life of a group: an earlier one is not known
    /// to be over, or nobody has told of one that `exists`. Whoever wants the step may have
    /// mistyped the number, and that must not end a healthy group: what is known of a later life
    /// ends all earlier ones.
    pub(super) fn is_unknown_generation(&mut self, group: GroupId, exists: bool) -> bool {
        self.query_previous_generation(group);
        self.current_generation(group)
            .map_or(exists && group.life() > 0, |current_generation| current_generation < group)
    }

    /// Asks the others whether an earlier life of a group is over, if that is not known.
    fn query_previous_generation(&mut self, group: GroupId) {
        let Some(earlier) =
            self.current_generation(group).filter(|current_generation| *current_generation < group)
        else {
            return;
        };
        for node in self.view.nodes().iter().filter(|node| node.id != self.node) {
            self.membership.send(node.id, ControlMessage::Holds { group: earlier });
        }
    }

    /// Which life of a number is not over, as far as is known here: that of the replica, or the
    /// newest of those that had one or are led elsewhere.
    pub(super) fn current_generation(&self, group: GroupId) -> Option<GroupId> {
        let there = self.replica_of_number(group).map(|replica| replica.id);
        let left = self.raft.tombstone(group).filter(|tombstone| !tombstone.gone);
        let led =
            self.membership.leader_hints.get(&group.number()).map(|leader_hint| leader_hint.group);
        there.or(led.max(left.map(|tombstone| tombstone.group)))
    }

    /// Whether there is a later life of the number. Who was away when this one was destroyed may
    /// still lead it.
    pub(super) fn is_superseded(&self, group: GroupId) -> bool {
        self.current_generation(group).is_some_and(|current_generation| current_generation > group)
    }

    /// Whether a leader has spoken to the replica here. Before that it knows no members, and waits
    /// to be added.
    fn was_added(&self, group: GroupId) -> bool {
        let core = self.raft.replica(group);
        let knows_members = core.is_some_and(|core| !core.conf().voters.is_empty());
        knows_members || self.membership.inactive.contains_key(&group)
    }

    /// Whether a leader is right that the replica here is no member, as of all that was committed
    /// before this entry. The replica may have been added again since: by an entry that it has, or
    /// by a leader that knew as much and counts on it.
    fn was_removed(&self, group: GroupId, epoch: Index) -> bool {
        let core = self.raft.replica(group);
        let is_back = core.is_some_and(|core| core.is_counted_on_since(epoch.prev()));
        self.was_added(group) && !is_back && !self.is_member_after(group, epoch)
    }

    /// A node with a replica wants to know whether it is a member. Only who leads can say that it
    /// is none. Who was deposed may not know of it, and the next leader may have added the replica
    /// again: so first a quorum confirms who leads, as for a read.
    pub(in crate::shard) fn check_membership(&mut self, group: GroupId, from: NodeId) {
        let core = self.raft.replica(group);
        if core.is_none_or(|core| core.role() != Role::Leader || core.conf().contains(from)) {
            return;
        }
        let id = self.new_read();
        if self.raft.read_index(group, id).is_ok() {
            self.membership.asked.insert((group, from), id);
        }
    }

    /// Answers who asked whether it is a member, if this was the read for it.
    pub(in crate::shard) fn finish_membership_check(
        &mut self,
        group: GroupId,
        id: ReadId,
        outcome: ReadOutcome,
    ) {
        let of_group = (group, NodeId(0))..=(group, NodeId(u64::MAX));
        let mut asked = self.membership.asked.range(of_group);
        let Some((&key, _)) = asked.find(|(_, read)| **read == id) else { return };
        self.membership.asked.remove(&key);
        if matches!(outcome, ReadOutcome::Ready { .. }) {
            self.notify_removed(group, key.1);
        }
    }

    /// Tells a node with a replica that it was removed, if a committed configuration does not name
    /// it.
    fn notify_removed(&mut self, group: GroupId, from: NodeId) {
        let Some(core) = self.raft.replica(group) else { return };
        let stands = core.role() == Role::Leader && core.conf_index() <= core.commit();
        if stands && !core.conf().contains(from) {
            // What it has up to here and is not in this log was never committed.
            let epoch = core.commit().next();
            self.membership.send(from, ControlMessage::Gone { group, epoch, gone: false });
        }
    }

    /// Hands what is to be told to the lanes. A node that comes back may have to hear of more
    /// groups than its lane takes at once: the rest follows with the next turns.
    pub(in crate::shard) fn flush_control(&mut self, io: &mut impl Effects) {
        self.membership.notes.retain(|(node, note)| !io.note(*node, note));
        self.membership.notes.truncate(NOTES_MAX);
    }
}
