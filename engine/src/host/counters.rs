//! Copies the statistics of the WAL and the connections into the shard's metrics.

use super::Host;

impl Host {
    pub(super) fn count(&self) {
        let stats = self.wal.stats();
        let m = &self.metrics;
        m.wal_writes.set(stats.writes);
        m.wal_bytes.set(stats.bytes);
        m.wal_payload_bytes.set(stats.payload_bytes);
        m.wal_entries.set(stats.entries);
        m.wal_flushes.set(stats.flushes);
        m.wal_write_micros.set(stats.durable.micros);
        m.wal_write_micros_max.set(stats.durable.micros_max);
        m.wal_segments.set(stats.segments - stats.freed);
        m.wal_spares.set(stats.spares);
        m.wal_live_entries.set(stats.live_entries);
        m.wal_live_bytes.set(stats.live_bytes);
        m.wal_spare_misses.set(stats.spare_misses);
        m.wal_allocation_failures.set(stats.full);
        m.wal_refused.set(stats.refused);
        m.wal_purges.set(stats.purges);
        m.wal_checkpoints.set(stats.checkpoints);
        m.wal_segments_freed.set(stats.freed);
        m.wal_relocated.set(stats.relocated);
        m.wal_relocated_bytes.set(stats.relocated_bytes);
        self.metrics.connections.set(self.connections.len() as u64);
    }
}
