//! Tells the leader when an idle group needs an entry to remove expired data.
//!
//! Every entry advances the group clock and removes some expired keys, fields and sessions. The
//! leader proposes [`Write::AdvanceClock`](crate::kv::Write::AdvanceClock) if no client does.

use super::Partition;

/// How long after a deadline the entry is due, in milliseconds, so that one entry covers many keys.
const BATCH_MS: u64 = 100;

impl Partition {
    /// Returns the earliest deadline of a live key and its live fields, on the group clock.
    pub(in crate::kv) fn next_deadline_of(&self, key: &[u8]) -> Option<u64> {
        let ttl_index = &self.fields.ttl_index;
        if self.deadlines.is_empty() && ttl_index.is_empty() {
            return None;
        }
        let record = self.record_at(key, self.clock.now)?;
        let head = record.head().filter(|head| head.has_ttl);
        let of_fields = head.and_then(|head| ttl_index.next_expiry(head.hash, self.clock.now));
        record.deadline().into_iter().chain(of_fields).min()
    }

    /// Returns the expiry time of a live hash field, in Unix milliseconds.
    pub(in crate::kv) fn field_expiry(&self, key: &[u8], name: &[u8]) -> Option<u64> {
        let field = self.fields.get(self.live_record(key)?.head()?.hash, name)?;
        field.deadline().filter(|at| *at > self.clock.now).map(|at| self.clock.date_of(at))
    }

    /// Returns the Unix time in milliseconds from which an entry would free memory.
    pub(in crate::kv) fn next_expiry(&self) -> Option<u64> {
        if self.fields.has_garbage() {
            return Some(0);
        }
        let records = self.deadlines.first().copied().into_iter();
        let first = records.chain(self.fields.ttl_index.first()).map(|(at, _)| at).min();
        // A transaction may delay their removal. The entry that ends it causes another call.
        let first = first.filter(|at| *at < self.pins.limit(u64::MAX));
        let all = [first, self.sessions.first_deadline(), self.watches.first_deadline()];
        let deadline = all.into_iter().flatten().min()?;
        let is_overdue = deadline < self.clock.now;
        Some(if is_overdue { 0 } else { self.clock.date_of(deadline).saturating_add(BATCH_MS) })
    }
}
