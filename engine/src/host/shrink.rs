//! Decides when the WAL of on-disk state machines shrinks: once it is idle, and while the database
//! lacks space. Otherwise only further writes would make checkpoints due.

use std::time::{Duration, Instant};

use super::Host;

/// The WAL is idle if it gets less than [`IDLE_BYTES`] in this time.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_BYTES: u64 = 1 << 20;
/// The interval of the checks while the database lacks space.
const LOW_INTERVAL: Duration = Duration::from_secs(1);
/// The WAL lends a spare after this time, because whatever has filled the disk could take that too.
const LEND_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct WalShrinker {
    /// An idle WAL keeps this much log.
    segment_bytes: u64,
    lacks_space_since: Option<Instant>,
    /// It goes on until no full segment is left, because a group may have been busy.
    is_shrinking: bool,
    /// The bytes that had been written when the last check ran or was scheduled.
    written: u64,
    /// `None` while an idle WAL is small.
    check_at: Option<Instant>,
}

impl WalShrinker {
    pub(super) fn new(segment_bytes: u64, recovered_bytes: u64) -> Self {
        let check_at = (recovered_bytes >= segment_bytes).then(|| Instant::now() + IDLE_INTERVAL);
        Self { segment_bytes, lacks_space_since: None, is_shrinking: false, written: 0, check_at }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.check_at
    }
}

impl Host {
    /// Returns whether it has given the shard or the WAL any work.
    #[inline]
    pub(super) fn shrink_wal(&mut self, now: Instant) -> bool {
        let Some(shrinker) = &mut self.shrinker else { return false };
        let lacks_space = self.shard.database_lacks_space();
        if shrinker.lacks_space_since.is_some() != lacks_space {
            shrinker.lacks_space_since = lacks_space.then_some(now);
            self.wal.set_space_low(lacks_space);
            shrinker.check_at = Some(now + LOW_INTERVAL);
        }
        let written = self.metrics.wal_payload_bytes.read();
        let is_idle = written < shrinker.written + IDLE_BYTES;
        if shrinker.check_at.map_or(is_idle, |at| now < at) {
            return false;
        }
        let was_due = shrinker.check_at.is_some();
        let interval = if lacks_space { LOW_INTERVAL } else { IDLE_INTERVAL };
        (shrinker.written, shrinker.check_at) = (written, Some(now + interval));
        if !lacks_space && !(was_due && is_idle) {
            shrinker.is_shrinking = false;
            return false;
        }
        let space = self.wal.space();
        let has_full_segment = space.segments > 1 + self.wal.stats().spares;
        let is_large = space.live_bytes >= shrinker.segment_bytes;
        shrinker.is_shrinking =
            has_full_segment && (shrinker.is_shrinking || is_large || lacks_space);
        if shrinker.is_shrinking {
            self.shard.shrink_logs();
            if shrinker.lacks_space_since.is_some_and(|since| now >= since + LEND_AFTER) {
                self.wal.lend_spare();
            }
        } else if !lacks_space {
            shrinker.check_at = None;
        }
        self.wal.free_dead_segments();
        true
    }
}
