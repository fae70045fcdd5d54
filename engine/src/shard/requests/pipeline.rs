//! Pipeline order across refusals.
//!
//! A caller resends a request that got a retryable refusal. If a later request of the same pipeline
//! and group had taken effect, the resent one would run out of order. Two rules prevent that:
//!
//! - A retryable refusal *fences* its pipeline: the group accepts no more requests from it.
//! - A read is never refused while a later write of its pipeline is in the log. It is *held*, and
//!   is either served just before that write is applied or fails with the write's error.

use std::collections::BTreeMap;

use raft_core::{Entry, GroupId, LogId, Storage, Tick};

use crate::api::protocol::PipelineId;
use crate::api::reply::{Pipeline, ReplyTo, Source};
use crate::api::request::RequestError;
use crate::shard::forward::Forwarding;
use crate::shard::replicas::replica::{WaitingRead, WaitingWrite};
use crate::shard::{Context, Effects, Part, Shard};

/// The lifetime of a client connection's fence, in outcome timeouts. The shard does not learn when
/// a connection closes. The fence only has to outlast the commands that the node has received.
const FENCE_TIMEOUTS: u64 = 32;

/// The refusal and its time, by source, group number and pipeline.
type Fences = BTreeMap<(Source, u64, PipelineId), (RequestError, Tick)>;

/// The fences and held reads of a shard. Empty while no request is refused.
#[derive(Debug, Default)]
pub(in crate::shard) struct Pipelines {
    clients: Fences,
    /// Kept while the peer connection and the group exist, because the network delay has no bound.
    nodes: Fences,
    next_expiry: Tick,
    /// Reads by the write that follows them.
    held: BTreeMap<(GroupId, LogId), Vec<WaitingRead>>,
}

impl Pipelines {
    fn fences(&mut self, source: Source) -> &mut Fences {
        match source {
            Source::Connection { .. } => &mut self.clients,
            Source::Node { .. } => &mut self.nodes,
        }
    }

    /// The refusal that fenced the request's pipeline, if any.
    pub(in crate::shard) fn fence(&mut self, group: GroupId, to: &ReplyTo) -> Option<RequestError> {
        let Pipeline { source, id } = to.pipeline()?;
        self.fences(source).get(&(source, group.number(), id)).map(|(error, _)| *error)
    }

    /// A request has arrived, so the other pipelines of its source have ended.
    #[inline]
    pub(in crate::shard) fn lift_older(&mut self, group: GroupId, to: &ReplyTo) {
        if self.has_fences() {
            self.remove_older(group, to);
        }
    }

    #[inline]
    fn has_fences(&self) -> bool {
        !self.clients.is_empty() || !self.nodes.is_empty()
    }

    #[inline(never)]
    fn remove_older(&mut self, group: GroupId, to: &ReplyTo) {
        let Some(Pipeline { source, id }) = to.pipeline() else { return };
        let (fences, number) = (self.fences(source), group.number());
        while !fences.is_empty() {
            let all = (source, number, PipelineId::FIRST)..=(source, number, PipelineId::LAST);
            let Some((&older, _)) = fences.range(all).find(|(key, _)| key.2 != id) else { return };
            fences.remove(&older);
        }
    }

    /// A peer connection has ended.
    pub(in crate::shard) fn forget_session(&mut self, ended: u32) {
        self.nodes
            .retain(|key, _| !matches!(key.0, Source::Node { session, .. } if session == ended));
    }

    /// Whether any read is held.
    pub(in crate::shard) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// How many of `entries` may be applied before a held read must be served.
    pub(in crate::shard) fn entries_before_held(&self, group: GroupId, entries: &[Entry]) -> usize {
        if self.held.is_empty() {
            return entries.len();
        }
        entries.iter().take_while(|entry| !self.held.contains_key(&(group, entry.id))).count()
    }

    pub(in crate::shard) fn take_held(&mut self, group: GroupId, write: LogId) -> Vec<WaitingRead> {
        self.held.remove(&(group, write)).unwrap_or_default()
    }

    /// Why the leader must refuse a request to keep its pipeline in order, if it must.
    #[inline(always)]
    pub(in crate::shard) fn order_violation(
        &mut self,
        ctx: &mut Context<impl Storage>,
        forwarding: &mut Forwarding,
        group: GroupId,
        to: &ReplyTo,
    ) -> Option<RequestError> {
        let pipeline = to.pipeline()?;
        if self.has_fences()
            && let Some(error) = self.fence(group, to)
        {
            return Some(error);
        }
        // A parked request can outlive its peer connection, and with it its fence.
        if matches!(to, ReplyTo::Forwarded(from) if !forwarding.is_origin_connected(from)) {
            return Some(RequestError::Stopped);
        }
        // A write from an earlier term of this leader may still turn out to be lost.
        let replica = ctx.replicas.get_mut(group).filter(|replica| replica.has_old_writes)?;
        let mut old = replica.writes.iter().filter(|w| w.id.term < replica.newest.term).peekable();
        let any_old = old.peek().is_some();
        let blocked = old.any(|write| write.reply_to.pipeline() == Some(pipeline));
        replica.has_old_writes = any_old;
        blocked.then_some(RequestError::NoLeader)
    }

    /// Holds the reads that a logged write follows. Returns the others, which may be refused.
    pub(in crate::shard) fn hold_reads(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        reads: impl IntoIterator<Item = WaitingRead>,
    ) -> Vec<WaitingRead> {
        let mut others = Vec::new();
        for read in reads {
            match ctx.write_after(group, &read) {
                Some(write) => self.held.entry((group, write)).or_default().push(read),
                None => others.push(read),
            }
        }
        others
    }

    /// Holds reads while their writes are still pending. At a fault or a snapshot installation, the
    /// core reports writes as uncertain before it reports the end of the leadership.
    pub(in crate::shard) fn hold_pending_reads(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
    ) {
        let Some(replica) = ctx.replicas.get_mut(group).filter(|r| r.leading) else { return };
        let mut batches = std::mem::take(&mut replica.reads_asked);
        let mut open = std::mem::take(&mut replica.reads_open);
        for reads in batches.iter_mut().map(|batch| &mut batch.reads).chain([&mut open]) {
            *reads = self.hold_reads(ctx, group, std::mem::take(reads)).into();
        }
        if let Some(replica) = ctx.replicas.get_mut(group) {
            (replica.reads_asked, replica.reads_open) = (batches, open);
        }
    }

    /// Drops the old fences, once per lifetime.
    #[inline]
    pub(in crate::shard) fn expire(&mut self, ctx: &Context<impl Storage>) {
        if self.next_expiry <= ctx.now {
            self.next_expiry = Tick(ctx.now.0 + fence_lifetime(ctx));
            self.expire_until(ctx, ctx.now);
        }
    }

    /// Drops the fences whose lifetime is over at `end`.
    #[cold]
    pub(in crate::shard) fn expire_until(&mut self, ctx: &Context<impl Storage>, end: Tick) {
        let is_recent = |at: &Tick| end.0 < at.0 + fence_lifetime(ctx);
        self.clients.retain(|_, (_, at)| is_recent(at));
        // Callers can name any number of unknown or destroyed groups.
        let is_destroyed = |source: &Source| match *source {
            Source::Node { group, .. } => ctx.reaches_no_group(group),
            Source::Connection { .. } => false,
        };
        self.nodes.retain(|(source, ..), (error, at)| {
            is_recent(at)
                || !matches!(error, RequestError::UnknownGroup(_)) && !is_destroyed(source)
        });
    }
}

/// A fence belongs to its connection, and so outlasts the replica that has set it.
impl Part for Pipelines {}

impl<S: Storage> Shard<S> {
    /// Fails a read or write, and fences its pipeline if the caller may resend it.
    #[cold]
    pub(in crate::shard) fn reject(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        error: RequestError,
        io: &mut impl Effects,
    ) {
        if let Some(Pipeline { source, id }) = to.pipeline().filter(|_| error.is_retryable()) {
            self.pipelines
                .fences(source)
                .insert((source, group.number(), id), (error, self.ctx.now));
        }
        self.reply(to, Err(error), io);
    }

    /// Fails a write that was in the log, after the reads that were held for it.
    #[cold]
    pub(in crate::shard) fn fail_write(
        &mut self,
        group: GroupId,
        write: WaitingWrite,
        error: RequestError,
        io: &mut impl Effects,
    ) {
        self.fail_held_reads(group, write.id, error, io);
        self.reject(group, write.reply_to, error, io);
    }

    /// Fails the reads that were held for the write `id`.
    pub(in crate::shard) fn fail_held_reads(
        &mut self,
        group: GroupId,
        id: LogId,
        error: RequestError,
        io: &mut impl Effects,
    ) {
        for read in self.pipelines.take_held(group, id) {
            self.reject(group, read.reply_to, error, io);
        }
    }
}

impl<S: Storage> Context<S> {
    /// The first write in the log that follows `read` in its pipeline.
    pub(in crate::shard) fn write_after(
        &self,
        group: GroupId,
        read: &WaitingRead,
    ) -> Option<LogId> {
        let pipeline = read.reply_to.pipeline()?;
        let writes = &self.replicas.get(group)?.writes;
        let later = writes.partition_point(|write| write.id.index <= read.floor.index);
        let mut later = writes.range(later..).filter(|write| write.id.term >= read.floor.term);
        later.find(|write| write.reply_to.pipeline() == Some(pipeline)).map(|write| write.id)
    }
}

fn fence_lifetime(ctx: &Context<impl Storage>) -> u64 {
    FENCE_TIMEOUTS * ctx.limits.outcome_timeout_ticks
}
