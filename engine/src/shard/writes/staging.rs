//! Proposes a large command in [parts](crate::Staging), as fast as the group commits them.
//!
//! The group's later writes are parked meanwhile, so the command is applied in the state for which
//! it was admitted or evaluated. Until its last part is proposed, it can be refused or redirected
//! like a parked request. From then on it is an ordinary write with the ID of that entry.

use std::collections::BTreeMap;
use std::iter::Peekable;

use bytes::Bytes;
use raft_core::{GroupId, LogId, NodeId, Storage, Tick};

use super::evaluation::Replacement;
use crate::api::busy::BusyCause;
use crate::api::reply::ReplyTo;
use crate::api::request::{Op, RequestError};
use crate::api::staging::Staging;
use crate::shard::replicas::replica::Parked;
use crate::shard::requests::parking::Parking;
use crate::shard::{Context, Effects, Part, Shard};

/// The unapplied parts of all groups of a shard. This leaves room for other entries in the WAL and
/// on the peer connections.
pub(in crate::shard) const WINDOW_PARTS: usize = 12;
/// A command is refused if no part can be proposed for this many election timeouts.
const STALL_TIMEOUTS: u64 = 4;

type Parts = Peekable<Box<dyn ExactSizeIterator<Item = Bytes>>>;

/// A request whose last part has not been proposed.
struct StagedWrite {
    /// Its deadline is renewed with each part.
    request: Parked,
    command: Bytes,
    parts: Parts,
    /// The entry that the next part must follow, if the parts have come from an evaluator.
    follows: Option<LogId>,
}

/// At most one write per group.
#[derive(Debug, Default)]
pub(in crate::shard) struct StagedWrites(BTreeMap<GroupId, StagedWrite>);

impl StagedWrites {
    #[inline]
    pub(in crate::shard) fn contains(&self, group: GroupId) -> bool {
        !self.0.is_empty() && self.0.contains_key(&group)
    }

    fn add(&mut self, group: GroupId, write: StagedWrite) {
        let earlier = self.0.insert(group, write);
        assert!(earlier.is_none(), "a group stages one command at a time");
    }

    /// Parks the request of a group that is no longer led here, ahead of those that waited for it.
    pub(in crate::shard) fn cancel(
        &mut self,
        ctx: &mut Context<impl Storage>,
        parking: &mut Parking,
        group: GroupId,
    ) {
        let Some(StagedWrite { request, .. }) = self.0.remove(&group) else { return };
        let Some(replica) = ctx.replicas.get_mut(group) else {
            unreachable!("a replica stops before it is removed");
        };
        let until = Tick(ctx.now.0 + ctx.limits.leaderless_wait_ticks);
        parking.count(&request.op);
        replica.parked.push_front(Parked { until, ..request });
        parking.extend(ctx, group, until);
    }
}

impl Part for StagedWrites {
    #[inline]
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        if self.0.is_empty() {
            return None;
        }
        self.0.values().map(|write| write.request.until).min()
    }
}

impl std::fmt::Debug for StagedWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StagedWrite").field("request", &self.request).finish_non_exhaustive()
    }
}

impl<S: Storage> Shard<S> {
    /// Begins to stage `command` for a request. Returns the request if the command should be
    /// proposed as one entry instead.
    #[cold]
    pub(in crate::shard) fn stage(
        &mut self,
        group: GroupId,
        command: Bytes,
        (op, reply_to): (Op, ReplyTo),
        io: &mut impl Effects,
    ) -> Option<(Op, ReplyTo)> {
        let is_wanted = match command.len() {
            bytes if bytes <= self.ctx.limits.entry_bytes_max => self.ctx.supports_staging(group),
            bytes => bytes <= Staging::COMMAND_BYTES_MAX,
        };
        let parts = self.ctx.ask_leader(group, |machine| {
            let (staging, version) = (machine.staging()?, machine.command_version(&command));
            is_wanted
                .then(|| staging.parts(command.clone(), version, self.ctx.limits.packet_bytes_max))
        });
        let Some(parts) = parts else { return Some((op, reply_to)) };
        let mut parts: Parts = Iterator::peekable(Box::new(parts));
        let outdated =
            node_without_staging(&self.ctx, group).map(|node| RequestError::TooNew { node });
        match outdated.or_else(|| self.version_refusal(group, &parts.peek()?[..])) {
            Some(error) => self.reject(group, reply_to, error, io),
            None => {
                let request =
                    Parked { until: self.ctx.after_timeouts(STALL_TIMEOUTS), op, reply_to };
                self.staged.add(group, StagedWrite { request, command, parts, follows: None });
            }
        }
        None
    }

    /// Begins to propose the parts and the entry that an evaluator has computed for a write.
    #[cold]
    pub(super) fn stage_replacement(
        &mut self,
        group: GroupId,
        Replacement { mut parts, entry }: Replacement,
        (op, reply_to): (Op, ReplyTo),
        io: &mut impl Effects,
    ) {
        let refusal = self.disk.refusal(&self.ctx, &self.leadership, &self.monitor, group, &op);
        if let Some(cause) = refusal {
            return self.refuse(group, reply_to, cause, io);
        }
        if let Some(error) = self.version_refusal(group, &entry[..]) {
            return self.reject(group, reply_to, error, io);
        }
        parts.push(entry.clone());
        let parts: Parts = Iterator::peekable(Box::new(parts.into_iter()));
        let request = Parked { until: self.ctx.after_timeouts(STALL_TIMEOUTS), op, reply_to };
        let follows = self.ctx.raft.status(group).map(|status| status.last);
        self.staged.add(group, StagedWrite { request, command: entry, parts, follows });
    }

    /// Proposes the parts for which there is room. Returns whether a write has ended.
    #[inline]
    pub(in crate::shard) fn advance_staging(&mut self, io: &mut impl Effects) -> bool {
        !self.staged.0.is_empty() && self.advance_staged_writes(io)
    }

    #[cold]
    fn advance_staged_writes(&mut self, io: &mut impl Effects) -> bool {
        let window = (WINDOW_PARTS / self.staged.0.len()).max(1) as u64;
        let mut has_ended = false;
        // The write that has waited longest goes first.
        let mut groups = Vec::from_iter(self.staged.0.iter().map(|it| (it.1.request.until, *it.0)));
        groups.sort_unstable();
        for (_, group) in groups {
            let Some(mut write) = self.staged.0.remove(&group) else { continue };
            match self.propose_parts(group, &mut write, window) {
                Ok(None) => {
                    self.staged.0.insert(group, write);
                    continue;
                }
                Ok(Some(id)) => {
                    self.note_proposal(group, id, &write.command, write.request.reply_to);
                    let until = self.ctx.after_timeouts(STALL_TIMEOUTS);
                    self.parking.extend(&mut self.ctx, group, until);
                }
                Err(error) => {
                    self.ctx.metrics.requests_refused.add(error.busy_cause().is_some().into());
                    self.reject(group, write.request.reply_to, error, io);
                }
            }
            self.unpark(group, io);
            has_ended = true;
        }
        has_ended
    }

    /// Returns the ID of the last part once it is proposed.
    fn propose_parts(
        &mut self,
        group: GroupId,
        StagedWrite { request, parts, follows, .. }: &mut StagedWrite,
        window: u64,
    ) -> Result<Option<LogId>, RequestError> {
        // An earlier request of its pipeline may have been refused since.
        self.pipelines
            .order_violation(&mut self.ctx, &mut self.forwarding, group, &request.reply_to)
            .map_or(Ok(()), Err)?;
        // A change of membership has taken the ID of the next part.
        if follows.is_some() && *follows != self.ctx.raft.status(group).map(|status| status.last) {
            return Err(BusyCause::Replication.error());
        }
        let cause = loop {
            if let Some(cause) = self.write_obstacle(group) {
                break cause;
            } else if self.persistence.bytes() > self.ctx.limits.wal_pending_bytes_max / 2 {
                break BusyCause::WalBacklog;
            }
            let replica =
                self.ctx.replicas.get_mut(group).ok_or(RequestError::UnknownGroup(group))?;
            // Raft may have been elected again before its events are handled.
            let is_open =
                self.ctx.raft.replica(group).is_some_and(|it| it.term() == replica.newest.term)
                    && replica.newest.index.0 < replica.applied.index.0 + window
                    && !self.cuts.is_paused();
            let part = parts.peek().filter(|_| is_open);
            // A lost leadership cancels the write, and any other refusal is temporary.
            let Some(id) = part.and_then(|part| self.ctx.raft.propose(group, part.clone()).ok())
            else {
                break BusyCause::Replication;
            };
            (replica.newest, *follows) = (id, follows.and(Some(id)));
            parts.next();
            if parts.len() == 0 {
                return Ok(Some(id));
            }
            request.until = self.ctx.after_timeouts(STALL_TIMEOUTS);
        };
        if self.backlog.contains(group) {
            request.until = self.ctx.after_timeouts(STALL_TIMEOUTS);
        }
        if cause == BusyCause::DiskFull || request.until <= self.ctx.now {
            return Err(cause.error());
        }
        Ok(None)
    }
}

impl<S: Storage> Context<S> {
    /// Whether every node is known to support the parts of that group.
    pub(in crate::shard) fn supports_staging(&self, group: GroupId) -> bool {
        let known = self.limits.command_version.min(self.view.lowest_peer_command_version());
        staging_version(self, group).is_some_and(|version| version <= known)
    }
}

/// The command version of parts, if this shard leads the group and it has staging.
fn staging_version(ctx: &Context<impl Storage>, group: GroupId) -> Option<u8> {
    ctx.ask_leader(group, |machine| {
        Some(machine.command_version(&machine.staging()?.parts([0], 0, 0).next()?))
    })
}

/// Returns a node that is known to lack staging. It need not be a member of the group, because
/// mail can take the data there.
fn node_without_staging(ctx: &Context<impl Storage>, group: GroupId) -> Option<NodeId> {
    let version = staging_version(ctx, group)?;
    let lacks = |node: &NodeId| ctx.view.command_version(*node).is_some_and(|it| it < version);
    ctx.view.nodes().iter().map(|node| node.id).filter(|id| *id != ctx.node).find(lacks)
}
