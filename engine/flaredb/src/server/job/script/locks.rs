//! How a request with scripts gets, keeps and releases the locks of its keys.
//!
//! Its commit queues for them like any transaction. If a key has changed, it keeps them and runs
//! again. A request that does not get as far as a commit queues with an entry that only locks.

use std::sync::Arc;

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};

use super::{Phase, ScriptJob};
use crate::kv::distributed::{lock_entry, unlock_entry};
use crate::kv::request::Envelope;
use crate::kv::{changed_reply, hash};
use crate::server::job::attempt::ScriptLocks;
use crate::server::job::keyed::led_key;
use crate::server::job::{Cluster, KeyedJob, Next, Outcomes};
use crate::slots::{SlotList, slot_of};
use crate::state::Server;
use crate::state::sequencing::Input;

/// After this many conflicts, a request queues for its locks before it reads. A read often meets
/// the locks of a transaction that has already replied, and another read costs much less.
pub(super) const CONFLICTS_MAX: u64 = 4;
/// The longest pause after a failed commit that could not keep its locks, in ticks.
const BACKOFF_TICKS_MAX: u64 = 8;

/// A transaction of the script that is in flight or suspended. Dropping it releases its locks.
#[derive(Debug)]
pub(super) struct LockGuard {
    server: Arc<Server>,
    shard: usize,
    script: u64,
    /// Locates the coordinator. `None` once the transaction has ended.
    locator: Option<Bytes>,
}

impl LockGuard {
    fn unlock_request(&self) -> Option<(GroupId, Op)> {
        let group = self.server.slot_table().group_of(slot_of(self.locator.as_ref()?));
        Some((group, Op::Write(unlock_entry(self.script))))
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        // Without a sequencer, the locks time out.
        let request = self.unlock_request().filter(|_| self.server.has_sequencer(self.shard));
        if let Some((group, op)) = request {
            self.server.send_to_sequencer(self.shard, Input::Forward(group, op));
        }
    }
}

impl ScriptJob {
    pub(super) fn has_locks(&self) -> bool {
        self.options.script_locks.are_held()
    }

    /// Whether it should queue for its locks before it reads again.
    pub(super) fn is_starving(&self) -> bool {
        self.conflicts >= CONFLICTS_MAX && !self.has_waived_locks
    }

    pub(super) fn lock(&mut self, cluster: Cluster<'_>) -> Next {
        let entry = lock_entry(&self.keys, cluster.unix_ms);
        let (_, slots) = Envelope::of_entry(&entry).slots();
        self.commit(entry, slots, cluster)
    }

    /// Submits an effects entry.
    pub(super) fn commit(&mut self, entry: Bytes, slots: SlotList, cluster: Cluster<'_>) -> Next {
        let mut options = self.options.clone();
        if self.has_locks() || !self.has_waived_locks {
            let locator = self.locator(&entry, &slots, cluster);
            options.locator.clone_from(&locator);
            if !self.has_locks() {
                options.script_locks = ScriptLocks::Wanted(self.id);
            }
            self.guard.get_or_insert_with(|| {
                let server = Arc::clone(self.runner.server());
                LockGuard { server, shard: cluster.shard, script: self.id, locator }
            });
        }
        self.submit(KeyedJob::new(Op::Write(entry), slots, true).with_options(options), cluster)
    }

    pub(super) fn submit(&mut self, job: KeyedJob, cluster: Cluster<'_>) -> Next {
        let mut job = job.begun_at(self.since_ms);
        let next = job.start(cluster);
        self.follow(Phase::Commit(job), next, cluster)
    }

    /// Locks stay with their coordinator, and a client's session with the first key.
    fn locator(&self, entry: &Bytes, slots: &[u16], cluster: Cluster<'_>) -> Option<Bytes> {
        let fixed = self.guard.as_ref().map_or(&self.options.locator, |guard| &guard.locator);
        let has_choice = || !Envelope::of_entry(&self.entry).has_session();
        fixed
            .clone()
            .or_else(|| led_key(entry, slots, cluster).filter(|_| has_choice()))
            .or_else(|| self.first_key.clone().map(Bytes::from))
    }

    /// Continues after a commit that has had no effect, and has kept its locks.
    pub(super) fn after_suspension(&mut self, cluster: Cluster<'_>) -> Next {
        cluster.report.borrow_mut().is_contended = true;
        self.options.script_locks = ScriptLocks::Held(self.id);
        (self.options.yields, self.conflicts) = (false, 0);
        self.versions.clear();
        self.start(cluster)
    }

    /// Continues after a read has met a lock or a write, or a commit has failed and has no locks.
    pub(super) fn after_conflict(&mut self, is_commit: bool, cluster: Cluster<'_>) -> Next {
        cluster.report.borrow_mut().is_contended = true;
        self.conflicts += 1;
        if is_commit {
            self.forget_locks();
        }
        if self.options.yields {
            return Next::Finish(Ok(changed_reply()));
        }
        let pauses = is_commit && self.conflicts > 1 && self.has_waived_locks;
        let random = hash(self.id, &cluster.unix_ms.to_le_bytes());
        self.back_off(if pauses { random % BACKOFF_TICKS_MAX } else { 0 }, cluster)
    }

    /// Cancels a commit whose reply may be lost. If it is suspended, its fence would wait for it.
    pub(super) fn cancel_lost_commit(&self, outcomes: &Outcomes, cluster: Cluster<'_>) {
        let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        if errors.any(|it| matches!(it, RequestError::Uncertain { .. } | RequestError::NoLeader)) {
            self.send_unlock(cluster);
        }
    }

    pub(super) fn release_locks(&mut self, cluster: Cluster<'_>) {
        if self.has_locks() {
            self.send_unlock(cluster);
        }
        self.forget_locks();
    }

    /// Call it when the transaction has ended.
    pub(super) fn forget_locks(&mut self) {
        self.options.script_locks = ScriptLocks::NotKept;
        if let Some(mut guard) = self.guard.take() {
            guard.locator = None;
        }
    }

    fn send_unlock(&self, cluster: Cluster<'_>) {
        let request = self.guard.as_ref().and_then(LockGuard::unlock_request);
        cluster.unawaited.borrow_mut().extend(request);
    }
}
