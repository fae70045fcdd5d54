//! WAL settings and recovery results.

use std::collections::BTreeMap;
use std::path::PathBuf;

use raft_core::{GroupId, HardState, Index, LogId};

use crate::error::OpenError;
use crate::isolate::{LostEntry, OnCorruption};
use crate::op::SyncMethod;
use crate::record::BLOCK_BYTES;
use crate::recover::TornTail;
use crate::segment::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use crate::writer::IN_FLIGHT_MAX;

/// The settings of a WAL, validated on open. Defaults are those of [`WalConfig::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The directory, for example `data/core-000/wal`. Created if missing.
    pub dir: PathBuf,
    /// The core that owns the WAL. Must be the same on every open. Default: 0.
    pub core: u32,
    /// The UUID of the store that owns the WAL. Must be the same on every open. Default: 0.
    pub store: u128,
    /// Size of new segments in bytes, a multiple of 4096 from 64 KiB to 128 MiB. Default: 64 MiB.
    pub segment_bytes: u64,
    /// How to handle corruption found on open. Default: [`OnCorruption::Fail`].
    pub on_corruption: OnCorruption,
    /// Soft limit on total segment bytes. Above it, the segments with the least live data are
    /// compacted at the rate the WAL is written; appends are not rejected. Default: no limit.
    pub space_bytes_max: u64,
    /// Maximum batch size in bytes, at least 4096. A single larger append may exceed it. Default:
    /// 960 KiB.
    pub batch_bytes_max: usize,
    /// Maximum batches in flight, 1 to 64. Default: 2.
    pub depth: usize,
    /// How writes are made durable. Default: [`SyncMethod::Dsync`].
    pub sync: SyncMethod,
    /// The top byte of every submission's `user_data`, for routing completions. Default: 0.
    pub tag: u8,
    /// Bytes of recent batches to cache for readers, allocated as the WAL is written. One batch is
    /// always kept; the rest are dropped after five seconds without writes. Default: 32 MiB.
    pub tail_cache_bytes_max: usize,
}

impl WalConfig {
    /// Returns the default settings for `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            core: 0,
            store: 0,
            segment_bytes: 64 << 20,
            on_corruption: OnCorruption::Fail,
            space_bytes_max: u64::MAX,
            // Many disks accept at most 254 pages per request, and split a larger write in two.
            batch_bytes_max: 960 << 10,
            depth: SyncMethod::Dsync.depth(),
            sync: SyncMethod::Dsync,
            tag: 0,
            tail_cache_bytes_max: 32 << 20,
        }
    }

    /// Sets `sync`, and sets `depth` to the value recommended for that method.
    #[must_use]
    pub fn synced_by(self, sync: SyncMethod) -> Self {
        Self { sync, depth: sync.depth(), ..self }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let whole = self.segment_bytes.is_multiple_of(BLOCK_BYTES as u64);
        if !whole || !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes) {
            let what = "segment_bytes must be a multiple of 4096 from 64 KiB to 128 MiB";
            return Err(OpenError::Config(what));
        }
        if self.batch_bytes_max < BLOCK_BYTES {
            return Err(OpenError::Config("batch_bytes_max must be at least 4096"));
        }
        if !(1..=IN_FLIGHT_MAX).contains(&self.depth) {
            return Err(OpenError::Config("depth must be from 1 to 64"));
        }
        Ok(())
    }
}

/// The recovered state of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// Term, vote and commit; all zero when none was ever written.
    pub hard_state: HardState,
    /// The first index; one past the last when the log is empty.
    pub first_index: Index,
    /// The ID of the last entry. For an empty log, the entry before `first_index`, with term zero
    /// if unknown.
    pub last: LogId,
}

/// The state recovered when a WAL is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// All groups.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// Bytes of all batches.
    pub bytes: u64,
    /// Number of batches.
    pub batches: u64,
    /// Number of segments.
    pub segments: u64,
    /// The incomplete write discarded after a crash, if any. It was never acknowledged.
    pub torn_tail: Option<TornTail>,
    /// Acknowledged entries found corrupt under [`OnCorruption::Isolate`]. Their groups must not be
    /// used.
    pub lost: Vec<LostEntry>,
}
