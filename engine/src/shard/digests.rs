//! Computes a replica's digest when it has applied a given index. Nothing is logged or paused: the
//! caller names an index that lies ahead on every replica, and polls.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{Entry, GroupId, Index, Storage, Tick};

use super::Shard;
use crate::api::digest::DigestReply;
use crate::api::request::{Outcome, RequestError};

/// A request is forgotten this long after it was last polled, in election timeouts.
const EXPIRY_TIMEOUTS: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct Digests {
    /// The reply to each request, and when it expires.
    replies: BTreeMap<(GroupId, Index), (DigestReply, Tick)>,
    /// The requests whose index is not applied yet.
    ahead: BTreeSet<(GroupId, Index)>,
}

impl Digests {
    /// Whether some batch of entries may have to end early.
    #[inline]
    pub(super) fn has_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    pub(super) fn finish(&mut self, group: GroupId, index: Index, digest: Option<u64>) {
        if let Some((reply, _)) = self.replies.get_mut(&(group, index)) {
            *reply = DigestReply::Done(digest);
        }
    }

    /// Drops the requests of a replica that stops.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.retain(|of, _| of != group);
    }

    fn retain(&mut self, keeps: impl Fn(GroupId, Tick) -> bool) {
        self.replies.retain(|(group, _), (_, until)| keeps(*group, *until));
        self.ahead.retain(|key| self.replies.contains_key(key));
    }
}

impl<S: Storage> Shard<S> {
    /// Registers or polls a request.
    pub(super) fn poll_digest(&mut self, group: GroupId, index: Index) -> Outcome {
        let replica = self.replicas.get(group).ok_or(RequestError::UnknownGroup(group))?;
        let applied = Some(replica).filter(|it| !it.stopped).ok_or(RequestError::Stopped)?.applied;
        let (key, now, until) = ((group, index), self.now, self.after_timeouts(EXPIRY_TIMEOUTS));
        self.digests.retain(|_, until| until > now);
        if self.digests.ahead.contains(&key) || !self.digests.replies.contains_key(&key) {
            if applied.index > index {
                self.digests.ahead.remove(&key);
                self.digests.replies.remove(&key);
                return Ok(DigestReply::Passed(applied.index).encode());
            }
            self.digests.replies.insert(key, (DigestReply::Pending, until));
            self.digests.ahead.insert(key);
            self.take_digest(group, applied.index);
        }
        let entry = self.digests.replies.entry(key).and_modify(|(_, expiry)| *expiry = until);
        Ok(entry.or_insert((DigestReply::Pending, until)).0.encode())
    }

    /// Takes a digest that is due before `entries`. Returns how many of them precede the next one.
    pub(super) fn entries_before_digest(&mut self, group: GroupId, entries: &[Entry]) -> usize {
        let (next, now) = (entries[0].id.index, self.now);
        self.take_digest(group, next.prev());
        self.digests.retain(|_, until| until > now);
        let ahead = self.digests.ahead.range((group, next)..=(group, Index(u64::MAX))).next();
        ahead.map_or(entries.len(), |(_, at)| entries.partition_point(|it| it.id.index <= *at))
    }

    /// The state is that of `index`. Computes its digest, if that was requested.
    fn take_digest(&mut self, group: GroupId, index: Index) {
        if !self.digests.ahead.remove(&(group, index)) {
            return;
        }
        if self.disk.is_enabled() {
            return self.disk.queue_digest(group, index);
        }
        let replica = self.replicas.get(group);
        let digest = replica.and_then(|it| self.panics.guard(group, || it.machine.digest()));
        self.digests.finish(group, index, digest);
    }
}
