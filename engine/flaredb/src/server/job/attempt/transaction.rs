//! The entry that begins a request's distributed transaction, and its options.

use bytes::Bytes;
use engine::GroupId;

use super::Attempt;
use crate::kv::distributed::{BeginOptions, CopyFlags, Delegate, Plan};
use crate::kv::entry::UNSTAGED_BYTES_MAX;
use crate::server::job::{Cluster, Delegates};
use crate::state::permits::has_reachable_leader;

/// A lock request is at most this many times as long as its transaction's request.
const LOCK_GROWTH_MAX: usize = 16;

/// How a request runs as a distributed transaction.
#[derive(Clone, Debug, Default)]
pub(in crate::server::job) struct CommitOptions {
    /// The key that locates the coordinator and the session, unless that is the first. With it,
    /// the request gets an extended begin entry. Delegates and scripts need one.
    pub(in crate::server::job) locator: Option<Bytes>,
    pub(in crate::server::job) delegates: Delegates,
    /// Instead of waiting for a lock, it ends with the reply `Changed`.
    pub(in crate::server::job) yields: bool,
    pub(in crate::server::job) script_locks: ScriptLocks,
    pub(in crate::server::job) session: NodeSession,
}

impl CommitOptions {
    pub(in crate::server::job) fn of(delegates: Delegates) -> Self {
        Self { locator: delegates.first().map(|it| it.key.clone()), delegates, ..Self::default() }
    }
}

/// Whether a transaction's locks outlast a conflict, so that its script can run again under them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server::job) enum ScriptLocks {
    #[default]
    NotKept,
    /// It queues for them, and keeps them for the script with this ID.
    Wanted(u64),
    /// It takes over those that this script has kept.
    Held(u64),
}

impl ScriptLocks {
    pub(in crate::server::job) fn are_held(self) -> bool {
        matches!(self, Self::Held(_))
    }

    fn script(self) -> Option<u64> {
        match self {
            Self::NotKept => None,
            Self::Wanted(id) | Self::Held(id) => Some(id),
        }
    }
}

/// Whether a write has a number in a session of this node, which lets it be resent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server::job) enum NodeSession {
    /// It gets one if it needs one.
    #[default]
    Allowed,
    /// It has a new one, so no reply is cached for it yet.
    Added,
    /// It gets none, because it has exceeded the limits of a session.
    Skipped,
}

impl Attempt {
    /// Returns the coordinator and the entry that begins the transaction there.
    pub(super) fn begin_request(&self, plan: &Plan<'_>, cluster: Cluster<'_>) -> (GroupId, Bytes) {
        let Cluster { server, shard, view, unix_ms, .. } = cluster;
        let CommitOptions { yields, script_locks, .. } = self.options;
        let (locator, spans_groups) = (self.options.locator.as_deref(), plan.groups().len() > 1);
        let coordinator =
            locator.map_or(plan.coordinator(), |key| plan.groups()[plan.part_of(key)]);
        let is_extended = locator.is_some() || spans_groups;
        let delegates = self.options.delegates.iter().map(|it| Delegate {
            key: &it.key[..],
            sequence: it.sequence,
            block: it.block,
        });
        let joins_queues = spans_groups && !script_locks.are_held();
        let is_fast = server.has_fast_transactions();
        let is_large = self.op.bytes() > UNSTAGED_BYTES_MAX || plan.may_be_large(&self.op);
        let options = (is_extended || is_large).then(|| BeginOptions {
            locks_early: is_fast
                && joins_queues
                && plan.can_lock_early()
                && self.may_lock_early(coordinator, cluster),
            replies_early: is_fast,
            yields: yields && is_extended,
            locator,
            delegates: delegates.collect(),
            waiting_since: None,
            is_large,
            script: script_locks.script(),
        });
        let mut entry = Plan::begin(options.as_ref(), &self.op, &self.routes, unix_ms);
        if plan.fetches() {
            entry = CopyFlags::new(!spans_groups).append(&entry);
        }
        server.counters(shard).cross_group_transactions.add(spans_groups.into());
        if joins_queues {
            let mut report = cluster.report.borrow_mut();
            report.needs_permit = true;
            report.leaderless =
                plan.groups().iter().copied().find(|it| !has_reachable_leader(view, *it));
        }
        (coordinator, entry)
    }

    /// Whether early lock requests will be carried and fit into their entries. A coordinator
    /// without a quorum could not release them.
    fn may_lock_early(
        &self,
        coordinator: GroupId,
        Cluster { server, shard, view, .. }: Cluster<'_>,
    ) -> bool {
        let has_quorum = view.with_group(coordinator, |spec| {
            2 * spec.replicas.iter().filter(|node| view.is_connected(**node)).count()
                > spec.replicas.len()
        });
        // A host without sequencers may be one that carries only the mailboxes' streams.
        server.has_sequencer(shard)
            && has_quorum == Some(true)
            && LOCK_GROWTH_MAX * self.op.bytes() <= server.entry_bytes_max()
    }
}
