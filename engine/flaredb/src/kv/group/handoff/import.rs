//! Applies the items of a batch to a hidden partition.

use crate::kv::format::codec::{Reader, take_value};
use crate::kv::format::handoff_message::{Release, item};
use crate::kv::format::record::Record;
use crate::kv::partition::Partition;
use crate::plant::Plant;

impl Partition {
    /// Applies the items up to those of the next partition, and returns `None` at a malformed one.
    /// `fields` is the sum of the field counts in the partition's hash headers, which this keeps up
    /// to date.
    pub(super) fn import(&mut self, reader: &mut Reader<'_>, fields: &mut u64) -> Option<()> {
        let field_count = |record: &Record| record.head().map_or(0, |head| head.fields);
        let id = |payload: &[u8]| payload.try_into().ok().map(u64::from_le_bytes);
        while reader.0.first().is_some_and(|kind| *kind != item::PARTITION) {
            let (kind, payload) = (reader.u8()?, reader.bytes()?);
            match kind {
                item::CLEAR => {
                    self.clear();
                    *fields = 0;
                }
                item::DELETE_HASH => self.fields.abandon(id(payload)?),
                item::KEY => {
                    let record = Record::from_packed(payload)?;
                    let place = self.table.place(record.key());
                    *fields -= self.detach(place, record.key()).map_or(0, |old| field_count(&old));
                    *fields += field_count(&record);
                    self.add(place, record);
                }
                item::DELETE_KEY => {
                    let old = self.detach(self.table.place(payload), payload);
                    *fields -= old.map_or(0, |old| field_count(&old));
                }
                item::FIELD => {
                    let record = Record::from_packed(payload)?;
                    self.fields.remove_by_name(record.key());
                    self.fields.restore(record).then_some(())?;
                    self.fields.free(2);
                }
                item::DELETE_FIELD => self.fields.remove_by_name(payload),
                item::CLOSE_SESSION => self.forget(id(payload)?),
                item::SESSION => self.sessions.update(payload, false)?,
                item::SESSION_WITH_SLOTS => self.sessions.update(payload, true)?,
                item::RELEASE => self.import_release(take_value(payload)?.0),
                item::WATCHES => self.watches.extend(take_value::<Vec<_>>(payload)?.0),
                _ => return None,
            }
        }
        self.free_garbage();
        Some(())
    }

    pub(super) fn import_release(&mut self, release: Release) {
        if !Plant::ClockDropped.is_enabled() {
            (self.clock.now, self.clock.ahead) = (release.clock, release.clock_ahead);
        }
        self.sessions.forgotten = release.sessions_forgotten;
        self.fields.set_next_number(release.next_hash);
    }
}
