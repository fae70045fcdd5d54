//! Command versions: keeps replicas from diverging during a rolling upgrade.

use raft_core::{ConfState, Entry, EntryKind, GroupId, LogId, NodeId, Storage};

use crate::api::request::RequestError;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Context, Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Refuses `command` if a member is known not to support it. Members of unknown version are
    /// ignored: they may never start, and if they do, their replicas stop at the command.
    ///
    /// It is generic so that the instance for `propose` has one caller, and is inlined.
    #[inline]
    pub(in crate::shard) fn version_refusal(
        &mut self,
        group: GroupId,
        command: impl AsRef<[u8]>,
    ) -> Option<RequestError> {
        let machine = &self.ctx.replicas.get(group)?.machine;
        let Some(version) =
            self.ctx.panics.query(group, || machine.command_version(command.as_ref()))
        else {
            return self.error_after_panic(group).or(Some(RequestError::Stopped));
        };
        if version
            <= self.ctx.limits.command_version.min(self.ctx.view.lowest_peer_command_version())
        {
            return None;
        }
        member_without(&self.ctx, group, version).map(|node| RequestError::TooNew { node })
    }

    /// Stops a replica at an unsupported entry until the node is upgraded. Applying the entry would
    /// make it diverge.
    #[cold]
    pub(in crate::shard) fn stop_outdated(
        &mut self,
        group: GroupId,
        next: LogId,
        io: &mut impl Effects,
    ) {
        tracing::error!(
            %group, entry = %next,
            "replica stopped: its log contains a command from a newer version; upgrade this node \
             to resume"
        );
        self.stop_faulted(group, "its log contains a command from a newer version", io);
    }
}

impl<S: Storage> Context<S> {
    /// Returns the number of leading entries that this version can apply.
    #[inline(always)]
    pub(in crate::shard) fn supported_prefix(&self, group: GroupId, entries: &[Entry]) -> usize {
        let known = self.limits.command_version;
        let Some(Replica { machine, .. }) = self.replicas.get(group) else {
            return entries.len();
        };
        let is_later =
            |e: &Entry| e.kind == EntryKind::Normal && machine.command_version(&e.data) > known;
        let later = self.panics.guard(group, || entries.iter().position(is_later));
        later.flatten().unwrap_or(entries.len())
    }
}

/// Returns a member that is known not to support this command version.
#[cold]
fn member_without(ctx: &Context<impl Storage>, group: GroupId, version: u8) -> Option<NodeId> {
    let (own, known) = (ctx.node, ctx.limits.command_version);
    let lags = |node: &NodeId| match *node == own {
        true => known < version,
        false => ctx.view.command_version(*node).is_some_and(|known| known < version),
    };
    let conf: &ConfState = ctx.raft.replica(group)?.conf();
    let lists = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
    lists.into_iter().flatten().copied().find(lags)
}
