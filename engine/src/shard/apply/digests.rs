//! Computes a replica's digest when it has applied a given index. Nothing is logged or paused: the
//! caller names an index that lies ahead on every replica, and polls.

use std::collections::BTreeMap;

use raft_core::{Entry, GroupId, Index, Storage, Tick};

use super::backlog::Backlog;
use crate::api::digest::DigestReply;
use crate::api::request::{Outcome, RequestError};
use crate::shard::disk::DiskMachines;
use crate::shard::{Context, Part, Shard};

/// A request is forgotten this long after it was last polled, in election timeouts.
const EXPIRY_TIMEOUTS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    AwaitingIndex,
    /// An on-disk state machine computes the digest.
    Computing,
    Done(Option<u64>),
}

#[derive(Debug, Default)]
pub(in crate::shard) struct Digests {
    /// The progress of each request, and when it expires.
    requests: BTreeMap<(GroupId, Index), (Progress, Tick)>,
    /// No request expires before this time.
    next_expiry: Tick,
}

impl Digests {
    /// Whether some batch of entries may have to end early.
    #[inline]
    pub(in crate::shard) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(in crate::shard) fn finish(&mut self, group: GroupId, index: Index, digest: Option<u64>) {
        if let Some((progress, _)) = self.requests.get_mut(&(group, index)) {
            *progress = Progress::Done(digest);
        }
    }

    /// Drops the requests of a replica that stops.
    pub(in crate::shard) fn cancel(&mut self, group: GroupId) {
        self.requests.retain(|(of, _), _| *of != group);
    }

    fn expire(&mut self, now: Tick) {
        if self.next_expiry <= now {
            self.requests.retain(|_, (_, until)| *until > now);
            self.next_expiry = self.requests.values().map(|(_, until)| *until).min().unwrap_or(now);
        }
    }

    /// Takes a digest that is due before `entries`. Returns how many of them precede the next one.
    pub(super) fn entries_before_digest(
        &mut self,
        ctx: &Context<impl Storage>,
        backlog: &Backlog,
        disk: &mut DiskMachines,
        group: GroupId,
        entries: &[Entry],
    ) -> usize {
        let next = entries[0].id.index;
        self.take_digest(ctx, backlog, disk, group, next.prev());
        self.expire(ctx.now);
        let ahead = self.requests.range((group, next)..=(group, Index(u64::MAX))).next();
        ahead.map_or(entries.len(), |((_, at), _)| entries.partition_point(|it| it.id.index <= *at))
    }

    /// The state is that of `index`. Computes its digest, if that was requested.
    fn take_digest(
        &mut self,
        ctx: &Context<impl Storage>,
        backlog: &Backlog,
        disk: &mut DiskMachines,
        group: GroupId,
        index: Index,
    ) {
        if backlog.is_within_entry(group, index) {
            return;
        }
        let request = self.requests.get_mut(&(group, index));
        let Some((progress @ Progress::AwaitingIndex, _)) = request else { return };
        if ctx.is_on_disk {
            *progress = Progress::Computing;
            return disk.queue_digest(group, index);
        }
        let replica = ctx.replicas.get(group);
        let digest = replica.and_then(|it| ctx.panics.query(group, || it.machine.digest()));
        *progress = Progress::Done(digest);
    }
}

impl Part for Digests {}

impl<S: Storage> Shard<S> {
    /// Registers or polls a request.
    pub(in crate::shard) fn poll_digest(&mut self, group: GroupId, index: Index) -> Outcome {
        let replica = self.ctx.replicas.get(group).ok_or(RequestError::UnknownGroup(group))?;
        let applied = Some(replica).filter(|it| !it.stopped).ok_or(RequestError::Stopped)?.applied;
        let (key, until) = ((group, index), self.ctx.after_timeouts(EXPIRY_TIMEOUTS));
        self.digests.expire(self.ctx.now);
        self.digests.requests.entry(key).or_insert((Progress::AwaitingIndex, until)).1 = until;
        self.digests.take_digest(&self.ctx, &self.backlog, &mut self.disk, group, applied.index);
        let reply = match self.digests.requests[&key].0 {
            Progress::AwaitingIndex if applied.index > index => {
                self.digests.requests.remove(&key);
                DigestReply::Passed(applied.index)
            }
            Progress::AwaitingIndex | Progress::Computing => DigestReply::Pending,
            Progress::Done(digest) => DigestReply::Done(digest),
        };
        Ok(reply.encode())
    }
}
