//! Commands of a later version: what may be proposed while nodes are upgraded one after the other,
//! and what becomes of a replica that meets a command it does not understand.

use raft_core::{ConfState, Entry, EntryKind, GroupId, LogId, NodeId, Storage};

use super::replica::Replica;
use super::{Effects, Shard};

impl<S: Storage> Shard<S> {
    /// A member of the group that is known not to understand this command. One that was not met
    /// since this node started is not waited for: it may be gone for good, and if it comes back its
    /// replica stops rather than guess.
    pub(super) fn outdated_member(&mut self, group: GroupId, command: &[u8]) -> Option<NodeId> {
        let version = self.replica(group)?.machine.command_version(command);
        if version == 0 {
            return None;
        }
        let (own, known) = (self.node, self.limits.command_version);
        let lags = |node: &NodeId| match *node == own {
            true => known < version,
            false => self.view.command_version(*node).is_some_and(|known| known < version),
        };
        let conf: &ConfState = self.raft.replica(group)?.conf();
        let lists = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
        lists.into_iter().flatten().copied().find(lags)
    }

    /// How many of these entries a replica can apply.
    pub(super) fn supported_prefix(&mut self, group: GroupId, entries: &[Entry]) -> usize {
        let known = self.limits.command_version;
        let Some(Replica { machine, .. }) = self.replica(group) else { return entries.len() };
        let is_later =
            |e: &Entry| e.kind == EntryKind::Normal && machine.command_version(&e.data) > known;
        entries.iter().position(is_later).unwrap_or(entries.len())
    }

    /// The next entry of a group is not understood: whatever this replica made of it, it would
    /// differ from the others from then on. It takes part in nothing until the node is upgraded.
    pub(super) fn stop_outdated(&mut self, group: GroupId, next: LogId, io: &mut impl Effects) {
        tracing::error!(
            %group, entry = %next,
            "the replica stops: its log holds a command of a later version. Upgrade this node, and \
             it goes on from there"
        );
        self.note_fault(group);
        self.stop_replica(group, io);
        // It is here: it was about to apply something.
        let _ = self.raft.stop(group);
    }
}
