//! WAL statistics.

use std::time::Duration;

/// WAL statistics. Counters start when the WAL is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Batches made durable.
    pub writes: u64,
    /// Bytes of durable batches, including headers and padding.
    pub bytes: u64,
    /// Bytes of records in durable batches, excluding batch headers and padding.
    pub payload_bytes: u64,
    /// Entries in durable batches.
    pub entries: u64,
    /// Flushes issued; zero with [`crate::SyncMethod::Dsync`].
    pub flushes: u64,
    /// Latency from submitting a batch to the loop iteration that sees it durable.
    pub durable: Durations,
    /// Segments used, including those recovered on open.
    pub segments: u64,
    /// Spare segments currently ready.
    pub spares: u64,
    /// Current live entries. Each takes eight bytes of index memory.
    pub live_entries: u64,
    /// Current bytes of live entry records.
    pub live_bytes: u64,
    /// How often a batch had to wait because the next segment was not ready.
    pub spare_misses: u64,
    /// Failed attempts to create a segment.
    pub full: u64,
    /// Appends rejected because the disk was full.
    pub refused: u64,
    /// Purges appended.
    pub purges: u64,
    /// Deletions of groups appended.
    pub deletions: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Segments that were freed.
    pub freed: u64,
    /// Live entries rewritten by compaction.
    pub relocated: u64,
    /// Record bytes rewritten by compaction.
    pub relocated_bytes: u64,
    /// Compaction rounds started.
    pub sweeps: u64,
}

/// A latency histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Samples per power-of-two bucket: below 32 us, below 64 us, and so on. The last bucket holds
    /// everything from about half a second.
    pub counts: [u64; 16],
    /// The sum of all samples, in microseconds.
    pub micros: u64,
    /// The longest, in microseconds.
    pub micros_max: u64,
}

impl Durations {
    pub(crate) fn note(&mut self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (64 - (micros >> 5).leading_zeros() as usize).min(self.counts.len() - 1);
        self.counts[bucket] += 1;
        self.micros = self.micros.saturating_add(micros);
        self.micros_max = self.micros_max.max(micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_powers_of_two() {
        let mut durations = Durations::default();
        for micros in [0, 31, 32, 63, 64, 500_000, 10_000_000] {
            durations.note(Duration::from_micros(micros));
        }
        assert_eq!(durations.counts[..3], [2, 2, 1]);
        assert_eq!((durations.counts[14], durations.counts[15]), (1, 1));
        assert_eq!((durations.micros, durations.micros_max), (10_500_190, 10_000_000));
    }
}
