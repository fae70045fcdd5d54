//! Detects a data directory that was rolled back, and rebuilds lost replicas from their peers. See
//! `docs/internals/protocols/REPAIR.md` and `docs/engine/OPERATIONS.md`.
//!
//! - `history` and `incarnations`: the runs that a directory contains, and those seen of peers.
//! - `rollback`: compares them on every new connection, and stops the replicas on a mismatch.
//! - `rebuild`: replaces a lost replica with an empty one, without a membership change.
//! - `invite`: permits that for a voter that has missed the creation of its group.
//! - `late_start`: gives such a voter its replica if the group has no quorum for a rebuild.
//! - `wire`: the messages of all these.

pub(in crate::shard) mod history;
pub(in crate::shard) mod incarnations;
mod invite;
mod late_start;
mod rebuild;
mod rollback;
pub(in crate::shard) mod wire;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::{GroupId, NodeId, Storage};

use self::incarnations::Incarnations;
use self::late_start::LateStarts;
use self::rebuild::Rebuilds;
use self::rollback::RollbackCheck;
use self::wire::RepairMessage;
use crate::shard::{Effects, Shard};

/// Maximum queued messages. Requests are repeated, so more are dropped.
const OUTBOX_MAX: usize = 1 << 16;

/// The repair state of a shard.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// Without it, the shard takes no part in repair.
    incarnations: Option<Arc<Incarnations>>,
    /// Whether this node rebuilds its own replicas. It helps its peers in any case.
    is_automatic: bool,
    /// The groups whose missing replicas it rebuilds even if repair is not automatic.
    invitations: BTreeSet<GroupId>,
    /// The peers that understand repair messages.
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
}

impl<S: Storage> Shard<S> {
    /// Enables rollback detection and, if `is_automatic`, the rebuilding of lost replicas. Call it
    /// before the first turn.
    pub(crate) fn enable_repair(&mut self, incarnations: Arc<Incarnations>, is_automatic: bool) {
        let repair = &mut self.membership.repair;
        (repair.incarnations, repair.is_automatic) = (Some(incarnations), is_automatic);
        self.begin_rollback_check();
    }

    /// Whether this node rebuilds its lost replicas.
    pub(in crate::shard) fn repairs_automatically(&self) -> bool {
        self.membership.repair.is_automatic
    }

    /// Reports a new connection, before any of its messages. `is_supported` says whether the peer
    /// understands repair messages.
    pub(crate) fn open_repair(&mut self, peer: NodeId, is_supported: bool) {
        let repair = &mut self.membership.repair;
        if is_supported {
            repair.peers.insert(peer);
        } else {
            repair.peers.remove(&peer);
            repair.outbox.retain(|(to, _)| *to != peer);
        }
        self.exchange_incarnations(peer, is_supported);
        self.send_invitations(peer);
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
            Some(RepairMessage::Invitation(group)) => self.receive_invitation(from, group),
            Some(RepairMessage::HasReplica(group)) => self.end_invitation(from, group, io),
            Some(RepairMessage::LateStart(start)) => self.schedule_late_start(start),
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
        let outbox = &mut self.membership.repair.outbox;
        outbox.retain(|(to, message)| !send(*to, message.group(), message.encode()));
    }

    /// Does the repair work of a turn. It must precede the polling of Raft, so that the replicas of
    /// a rolled-back directory send nothing.
    pub(in crate::shard) fn advance_repair(&mut self, io: &mut impl Effects) {
        self.advance_rollback_check(io);
        self.expire_rebuilds();
        self.run_late_starts(io);
    }
}
