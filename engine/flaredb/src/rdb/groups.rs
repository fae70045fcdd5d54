//! Decodes and encodes the consumer groups of a stream.
//!
//! ```text
//! group      name, last delivered ID, entries read, pending entries, consumers
//! pending    ID (16 bytes), delivery time (8), number of deliveries
//! consumer   name, seen time (8), active time (8), the IDs of its pending entries (16 each)
//! ```
//!
//! Each list follows its length. Older stream types lack the entries read and the active time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};

use super::input::Input;
use super::stream::read_id;
use super::{RdbError, StreamId, Writer, opcode};

/// A consumer group of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroup {
    pub(crate) name: Vec<u8>,
    pub(crate) last_id: StreamId,
    pub(crate) entries_read: Option<u64>,
    pub(crate) consumers: Vec<Consumer>,
}

/// Times are in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub(crate) name: Vec<u8>,
    pub(crate) seen_ms: u64,
    pub(crate) active_ms: Option<u64>,
    pub(crate) pending: Vec<PendingEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingEntry {
    pub(crate) id: StreamId,
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
}

impl ConsumerGroup {
    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns its own name and those of its consumers.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.consumers.iter().map(|consumer| &consumer.name[..]).chain([self.name()])
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.consumers.iter().map(|consumer| consumer.pending.len()).sum()
    }
}

/// Reads the groups of a stream of type `code`. Also returns whether any has pending entries
/// without a consumer, which are left out.
pub(super) fn read<R: Read>(
    input: &mut Input<R>,
    code: u8,
) -> Result<(Vec<ConsumerGroup>, bool), RdbError> {
    let (mut groups, mut names, mut has_unowned) = (Vec::new(), BTreeSet::new(), false);
    for _ in 0..input.length()? {
        let (at, name, last_id) = (input.position(), input.string()?, read_id(input)?);
        let damaged = || RdbError::Damaged { at, what: "inconsistent consumer group" };
        let entries_read = if code >= opcode::STREAM_2 { input.length()? } else { u64::MAX };
        let mut unowned = BTreeMap::new();
        for _ in 0..input.length()? {
            let (id, time) = (StreamId::from_be_bytes(input.array()?), read_time(input)?);
            let deliveries = input.length()?.min(i64::MAX as u64);
            unowned.insert(id, PendingEntry { id, delivered_ms: time.unwrap_or(0), deliveries });
        }
        let mut consumers = Vec::new();
        for _ in 0..input.length()? {
            let (name, seen_ms) = (input.string()?, read_time(input)?.unwrap_or(0));
            let active_ms =
                if code >= opcode::STREAM_3 { read_time(input)? } else { Some(seen_ms) };
            let mut pending = Vec::new();
            for _ in 0..input.length()? {
                let id = StreamId::from_be_bytes(input.array()?);
                pending.push(unowned.remove(&id).ok_or_else(damaged)?);
            }
            consumers.push(Consumer { name, seen_ms, active_ms, pending });
        }
        has_unowned |= !unowned.is_empty();
        for _ in 0..if code >= opcode::STREAM_5 { input.length()? } else { 0 } {
            unowned.remove(&StreamId::from_be_bytes(input.array()?));
        }
        if !unowned.is_empty() || !names.insert(name.clone()) {
            return Err(damaged());
        }
        let entries_read = Some(entries_read).filter(|count| i64::try_from(*count).is_ok());
        groups.push(ConsumerGroup { name, last_id, entries_read, consumers });
    }
    Ok((groups, has_unowned))
}

/// Returns `None` for a negative time.
fn read_time<R: Read>(input: &mut Input<R>) -> Result<Option<u64>, RdbError> {
    Ok(u64::try_from(i64::from_le_bytes(input.array()?)).ok())
}

impl<W: Write> Writer<W> {
    /// Writes the groups of a stream. If any has a consumer, the type must be `STREAM_3`.
    pub(super) fn put_groups(&mut self, groups: &[ConsumerGroup]) -> io::Result<()> {
        self.put_length(groups.len() as u64)?;
        for ConsumerGroup { name, last_id, entries_read, consumers } in groups {
            self.put_string(name)?;
            let numbers = [last_id.ms(), last_id.sequence(), entries_read.unwrap_or(u64::MAX)];
            numbers.into_iter().try_for_each(|number| self.put_length(number))?;
            let mut all = Vec::from_iter(consumers.iter().flat_map(|consumer| &consumer.pending));
            all.sort_by_key(|pending| pending.id);
            self.put_length(all.len() as u64)?;
            for PendingEntry { id, delivered_ms, deliveries } in all {
                self.put(&id.to_be_bytes())?;
                self.put(&delivered_ms.to_le_bytes())?;
                self.put_length(*deliveries)?;
            }
            self.put_length(consumers.len() as u64)?;
            for Consumer { name, seen_ms, active_ms, pending } in consumers {
                self.put_string(name)?;
                self.put(&seen_ms.to_le_bytes())?;
                self.put(&active_ms.unwrap_or(u64::MAX).to_le_bytes())?;
                self.put_length(pending.len() as u64)?;
                pending.iter().try_for_each(|pending| self.put(&pending.id.to_be_bytes()))?;
            }
        }
        Ok(())
    }
}
