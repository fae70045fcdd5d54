//! Detects a data directory that was rolled back, and rebuilds lost replicas from their peers. See
//! `docs/internals/protocols/REPAIR.md` and `docs/engine/OPERATIONS.md`.
//!
//! - `history` and `incarnations`: the runs that a directory contains, and those seen of peers.
//! - `rollback`: compares them on every new connection, and stops the replicas on a mismatch.
//! - `rebuild`: replaces a lost replica with an empty one, without a membership change.
//! - `invite`: permits that for a voter that has missed the creation of its group.
//! - `late_start`: gives such a voter its replica if the group has no quorum for a rebuild.
//! - `wire`: the messages of all these.

pub(super) mod history;
pub(super) mod incarnations;
mod invite;
mod late_start;
mod rebuild;
mod rollback;
pub(super) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Storage, Tick};

use self::incarnations::Incarnations;
use self::late_start::LateStarts;
use self::rebuild::Rebuilds;
use self::rollback::RollbackCheck;
use self::wire::RepairMessage;
use super::{Context, Effects, Part, Shard};

/// Maximum queued messages. Requests are repeated, so more are dropped.
const OUTBOX_MAX: usize = 1 << 16;

/// The repair state of a shard.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// Without it, the shard takes no part in repair.
    incarnations: Option<Arc<Incarnations>>,
    /// Whether this node rebuilds its own replicas. It helps its peers in any case.
    is_automatic: bool,
    /// The groups whose missing replicas it rebuilds even if repair is not automatic, by number.
    invitations: BTreeMap<u64, GroupId>,
    /// The peers that have connected since the start.
    peers: BTreeSet<NodeId>,
    outbox: Vec<(NodeId, RepairMessage)>,
    check: RollbackCheck,
    rebuilds: Rebuilds,
    late_starts: LateStarts,
}

impl Repair {
    fn send(&mut self, to: NodeId, message: RepairMessage) {
        if self.peers.contains(&to) && (self.outbox.len() < OUTBOX_MAX || message.group().is_none())
        {
            self.outbox.push((to, message));
        }
    }

    /// Whether this node rebuilds its lost replicas.
    pub(super) fn is_automatic(&self) -> bool {
        self.is_automatic
    }
}

impl Part for Repair {
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        self.late_starts.next_deadline().filter(|_| !ctx.failed).map(|due| due.max(ctx.now))
    }

    fn forget(&mut self, group: GroupId, is_gone: bool) {
        self.rebuilds.forget(group);
        self.late_starts.forget(group);
        // A rebuild destroys the lost replica, and then goes on.
        if is_gone {
            self.cancel_rebuild(group);
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Enables rollback detection and, if `is_automatic`, the rebuilding of lost replicas. Call it
    /// before the first turn.
    pub(crate) fn enable_repair(&mut self, incarnations: Arc<Incarnations>, is_automatic: bool) {
        let repair = &mut self.repair;
        (repair.incarnations, repair.is_automatic) = (Some(incarnations), is_automatic);
        self.repair.begin_rollback_check(&self.ctx);
    }

    /// Reports a new connection, before any of its messages.
    pub(crate) fn open_repair(&mut self, peer: NodeId) {
        self.repair.peers.insert(peer);
        self.repair.exchange_incarnations(peer);
        self.repair.send_invitations(&self.ctx, &self.membership, peer);
    }

    /// Processes a repair message. Returns false if it is malformed.
    pub(crate) fn receive_repair(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        io: &mut impl Effects,
    ) -> bool {
        match RepairMessage::decode(bytes) {
            Some(RepairMessage::Node(note)) => self.receive_node_note(from, note, io),
            Some(RepairMessage::Group(group, attempt, step)) => {
                self.receive_rebuild(from, group, attempt, step, io);
            }
            Some(RepairMessage::Invitation(group)) => {
                self.repair.receive_invitation(&self.ctx, from, group)
            }
            Some(RepairMessage::HasReplica(group)) => self.end_invitation(from, group, io),
            Some(RepairMessage::LateStart(start)) => {
                self.repair.schedule_late_start(&self.ctx, &self.membership, start)
            }
            None => return false,
        }
        true
    }

    /// Offers each queued message to `send`, with its group if it has one. `send` returns false to
    /// have the message offered again after a later turn.
    pub(crate) fn flush_repair(
        &mut self,
        mut send: impl FnMut(NodeId, Option<GroupId>, Bytes) -> bool,
    ) {
        let outbox = &mut self.repair.outbox;
        outbox.retain(|(to, message)| !send(*to, message.group(), message.encode()));
    }

    /// Does the repair work of a turn. It must precede the polling of Raft, so that the replicas of
    /// a rolled-back directory send nothing.
    pub(super) fn advance_repair(&mut self, io: &mut impl Effects) {
        self.advance_rollback_check(io);
        self.repair.expire_rebuilds(&self.ctx);
        self.run_late_starts(io);
    }
}
