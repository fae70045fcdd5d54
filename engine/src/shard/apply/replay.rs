//! Tracks the progress of log replay after a start.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, LogId, Storage, Tick};

use crate::shard::replication::persist::ENTRY_OVERHEAD;
use crate::shard::{Context, Part, Shard};

/// A replay of up to this many entries is too short to report.
pub(crate) const REPLAY_ENTRIES: u64 = 4096;
/// A replay of fewer entries is still reported if it has more than this many bytes.
const REPLAY_BYTES: u64 = 1 << 20;
/// Election timeouts after which a leaderless group no longer counts as replaying: it is waiting
/// for peers.
const ELECTIONS: u64 = 5;

/// The groups that have not yet applied the log they started with.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    by_group: BTreeMap<GroupId, Replay>,
    /// When the latest replay began.
    begun: Tick,
    /// When the `groups_replaying` metric was last updated.
    counted: Tick,
}

impl Replays {
    /// Whether a group is still applying the log that it had at startup.
    pub(in crate::shard) fn contains(&self, group: GroupId) -> bool {
        self.by_group.contains_key(&group)
    }

    /// Starts tracking the replay of a new replica. `log` returns the last entry and the payload
    /// bytes after an index.
    pub(in crate::shard) fn begin(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        log: impl FnOnce(Index) -> (LogId, u64),
    ) {
        let Some(replica) = ctx.replicas.get(group).filter(|replica| !replica.stopped) else {
            return;
        };
        let applied = replica.applied.index;
        let (end, payload) = log(applied);
        let entries = end.index.0.saturating_sub(applied.0);
        if entries > REPLAY_ENTRIES || payload > REPLAY_BYTES {
            let bytes = payload + entries * ENTRY_OVERHEAD as u64;
            ctx.metrics.replay_bytes.add(bytes);
            self.by_group.insert(group, Replay { end, bytes });
            self.begun = ctx.now;
            self.recount(ctx);
        }
    }

    /// Records that `bytes` more bytes of log, up to `last`, are applied.
    #[inline(always)]
    pub(in crate::shard) fn note_replayed(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        last: LogId,
        bytes: u64,
    ) {
        // Fast path: this runs for every applied batch.
        if !self.by_group.is_empty() {
            self.count_replayed(ctx, group, last, bytes);
        }
    }

    #[inline(never)]
    fn count_replayed(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        last: LogId,
        bytes: u64,
    ) {
        let Some(replay) = self.by_group.get_mut(&group) else { return };
        // An entry of a later term follows all that survives of the original log.
        if last >= replay.end {
            return self.end(ctx, group);
        }
        let bytes = bytes.min(replay.bytes);
        replay.bytes -= bytes;
        ctx.metrics.replayed_bytes.add(bytes);
    }

    /// Marks the replay of a group as complete.
    pub(in crate::shard) fn end(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        if let Some(replay) = self.by_group.remove(&group) {
            ctx.metrics.replayed_bytes.add(replay.bytes);
            self.recount(ctx);
        }
    }

    /// Recounts the replaying groups once per tick, because leaderless ones time out.
    pub(in crate::shard) fn watch(&mut self, ctx: &Context<impl Storage>) {
        if !self.by_group.is_empty() && self.counted != ctx.now {
            self.recount(ctx);
        }
    }

    fn recount(&mut self, ctx: &Context<impl Storage>) {
        self.counted = ctx.now;
        // The outcome timeout is two election timeouts.
        let timeout = ctx.limits.outcome_timeout_ticks / 2 * ELECTIONS;
        let early = ctx.now.0 < self.begun.0 + timeout;
        let goes_on = |group: &&GroupId| early || ctx.view.leader(**group).is_some();
        let count = self.by_group.keys().filter(goes_on).count();
        ctx.metrics.groups_replaying.set(count as u64);
    }
}

impl Part for Replays {}

#[derive(Debug)]
struct Replay {
    /// The last entry of the log at startup.
    end: LogId,
    /// Bytes left to apply.
    bytes: u64,
}

impl<S: Storage> Shard<S> {
    /// Starts tracking the replay of a new replica. `log` returns the last entry and the payload
    /// bytes after an index.
    pub(crate) fn begin_replay(&mut self, group: GroupId, log: impl FnOnce(Index) -> (LogId, u64)) {
        self.replays.begin(&self.ctx, group, log)
    }
}
