//! Replaying the log after a start: how much there is to apply again, and how far that has come.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, LogId, Storage, Tick};

use super::Shard;
use super::persist::ENTRY_OVERHEAD;

/// Fewer entries than this are applied sooner than anybody notices.
pub(crate) const REPLAY_ENTRIES: u64 = 4096;
/// A group that has no leader after so many election timeouts waits for other nodes, not for its
/// log.
const ELECTIONS: u64 = 5;

/// The groups that have yet to apply what their log held at the start.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    by_group: BTreeMap<GroupId, Replay>,
    /// When the last of them was begun.
    begun: Tick,
    /// When they were counted last.
    counted: Tick,
}

#[derive(Debug)]
struct Replay {
    /// The last entry that the log held.
    end: LogId,
    /// Bytes of log that are left.
    bytes: u64,
}

impl<S: Storage> Shard<S> {
    /// A replica was just created. `log` says what its last entry is and how much payload, in
    /// bytes, there is behind an index.
    pub(crate) fn begin_replay(&mut self, group: GroupId, log: impl FnOnce(Index) -> (LogId, u64)) {
        let Some(replica) = self.replica(group).filter(|replica| !replica.stopped) else { return };
        let applied = replica.applied.index;
        let (end, payload) = log(applied);
        let entries = end.index.0.saturating_sub(applied.0);
        if entries > REPLAY_ENTRIES {
            let bytes = payload + entries * ENTRY_OVERHEAD as u64;
            self.metrics.replay_bytes.add(bytes);
            self.replays.by_group.insert(group, Replay { end, bytes });
            self.replays.begun = self.now;
            self.count_replays();
        }
    }

    /// A group has applied its log up to this entry, so many more bytes of it.
    pub(super) fn note_replayed(&mut self, group: GroupId, last: LogId, bytes: u64) {
        // Every batch comes by here, for as long as the node runs.
        if self.replays.by_group.is_empty() {
            return;
        }
        let Some(replay) = self.replays.by_group.get_mut(&group) else { return };
        // A later term began behind all that is left of what there was.
        if last >= replay.end {
            return self.end_replay(group);
        }
        let bytes = bytes.min(replay.bytes);
        replay.bytes -= bytes;
        self.metrics.replayed_bytes.add(bytes);
    }

    /// A group has nothing to replay any more.
    pub(super) fn end_replay(&mut self, group: GroupId) {
        if let Some(replay) = self.replays.by_group.remove(&group) {
            self.metrics.replayed_bytes.add(replay.bytes);
            self.count_replays();
        }
    }

    /// Counts them again if time has passed: some may wait for a leader in vain.
    pub(super) fn watch_replays(&mut self) {
        if !self.replays.by_group.is_empty() && self.replays.counted != self.now {
            self.count_replays();
        }
    }

    fn count_replays(&mut self) {
        self.replays.counted = self.now;
        // The fate of a write is looked for during two election timeouts.
        let timeout = self.limits.outcome_timeout_ticks / 2 * ELECTIONS;
        let early = self.now.0 < self.replays.begun.0 + timeout;
        let goes_on = |group: &&GroupId| early || self.view.leader(**group).is_some();
        let count = self.replays.by_group.keys().filter(goes_on).count();
        self.metrics.groups_replaying.set(count as u64);
    }
}
