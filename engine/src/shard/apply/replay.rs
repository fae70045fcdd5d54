//! Tracks the progress of log replay after a start.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, LogId, Storage, Tick};

use crate::shard::Shard;
use crate::shard::replication::persist::ENTRY_OVERHEAD;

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
}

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
        let Some(replica) = self.replica(group).filter(|replica| !replica.stopped) else { return };
        let applied = replica.applied.index;
        let (end, payload) = log(applied);
        let entries = end.index.0.saturating_sub(applied.0);
        if entries > REPLAY_ENTRIES || payload > REPLAY_BYTES {
            let bytes = payload + entries * ENTRY_OVERHEAD as u64;
            self.metrics.replay_bytes.add(bytes);
            self.replays.by_group.insert(group, Replay { end, bytes });
            self.replays.begun = self.now;
            self.count_replays();
        }
    }

    /// Records that `bytes` more bytes of log, up to `last`, are applied.
    #[inline(always)]
    pub(in crate::shard) fn note_replayed(&mut self, group: GroupId, last: LogId, bytes: u64) {
        // Fast path: this runs for every applied batch.
        if !self.replays.by_group.is_empty() {
            self.count_replayed(group, last, bytes);
        }
    }

    #[inline(never)]
    fn count_replayed(&mut self, group: GroupId, last: LogId, bytes: u64) {
        let Some(replay) = self.replays.by_group.get_mut(&group) else { return };
        // An entry of a later term follows all that survives of the original log.
        if last >= replay.end {
            return self.end_replay(group);
        }
        let bytes = bytes.min(replay.bytes);
        replay.bytes -= bytes;
        self.metrics.replayed_bytes.add(bytes);
    }

    /// Marks the replay of a group as complete.
    pub(in crate::shard) fn end_replay(&mut self, group: GroupId) {
        if let Some(replay) = self.replays.by_group.remove(&group) {
            self.metrics.replayed_bytes.add(replay.bytes);
            self.count_replays();
        }
    }

    /// Recounts the replaying groups once per tick, because leaderless ones time out.
    pub(in crate::shard) fn watch_replays(&mut self) {
        if !self.replays.by_group.is_empty() && self.replays.counted != self.now {
            self.count_replays();
        }
    }

    fn count_replays(&mut self) {
        self.replays.counted = self.now;
        // The outcome timeout is two election timeouts.
        let timeout = self.limits.outcome_timeout_ticks / 2 * ELECTIONS;
        let early = self.now.0 < self.replays.begun.0 + timeout;
        let goes_on = |group: &&GroupId| early || self.view.leader(**group).is_some();
        let count = self.replays.by_group.keys().filter(goes_on).count();
        self.metrics.groups_replaying.set(count as u64);
    }
}
