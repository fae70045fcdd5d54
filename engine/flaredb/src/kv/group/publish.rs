//! Publishes a replica's statistics after each batch.

use super::Kv;

impl Kv {
    pub(super) fn publish(&mut self) {
        let (mut keys, mut with_deadline, mut bytes, mut clock) = (0, 0, 0, None);
        let mut expired = self.handoffs.as_ref().map_or(0, |handoffs| handoffs.expired());
        for partition in &self.partitions {
            keys += partition.keys() as u64;
            with_deadline += partition.deadlines.len().min(partition.keys()) as u64;
            bytes += partition.memory() as u64;
            expired += partition.expired;
            if partition.is_serving() {
                let date = partition.clock.date_of(partition.clock.now);
                clock = Some(date.min(clock.unwrap_or(date)));
            }
        }
        bytes += self.staging.pending().len() as u64;
        self.has_garbage = !self.removed.is_empty();
        for partition in self.partitions.iter().chain(&self.removed) {
            let garbage = partition.garbage_memory();
            bytes += garbage as u64;
            self.has_garbage |= garbage > 0 || !partition.garbage.is_empty();
        }
        self.gauges.keys.set(keys);
        self.gauges.keys_with_deadline.set(with_deadline);
        self.gauges.bytes.set(bytes);
        self.gauges.keys_expired.set(expired);
        self.gauges.clock.set(clock.unwrap_or(0));
        self.count_memory(bytes);
        self.publish_databases();
        if self.has_transacted {
            self.publish_transactions(self.transaction_stats());
        }
        if std::mem::take(&mut self.report_due) {
            self.publish_report();
        }
    }
}
