//! Evaluates long queries in steps, between which the shard serves its other groups.

use std::ops::ControlFlow;

use super::dump::Dump;
use super::hashes::put_field;
use super::{ANSWER_BYTES_MAX, TOO_LONG, Times};
use crate::kv::format::answer::{ArrayWriter, error};
use crate::kv::format::query::{HashPart, Query};
use crate::kv::format::record::Head;
use crate::kv::partition::Partition;
use crate::kv::partition::types::{FRAMING_BYTES, Operation, STEP_ELEMENTS, Suspended};

/// In a hash that is over the reply limit, the distinct names average at least this many bytes.
const NAME_BYTES_MIN: u64 = 2;

/// Where a query continues.
pub(in crate::kv) enum Position {
    /// At the hash field with this place.
    Field(u64),
    Collection(Suspended),
    Dump(Dump),
}

impl Partition {
    /// Like [`Partition::answer`], but appends only a part of a long answer, and then returns the
    /// position of the next part. `reply` must have the earlier parts and nothing else.
    pub(in crate::kv) fn answer_step(
        &self,
        data: &[u8],
        from: Option<Position>,
        reply: &mut Vec<u8>,
    ) -> Option<Position> {
        if let Some((stamp, operation)) = Operation::of_query(data) {
            let from = match from {
                Some(Position::Collection(from)) => Some(from),
                _ if self.lags_for(&operation, stamp) => return self.answer_whole(data, reply),
                _ => None,
            };
            return operation.answer_step(self, from, reply).map(Position::Collection);
        }
        let (stamp, key, part) = match Query::decode(data) {
            Some((stamp, Query::HashAll { key, part })) => (stamp, key, part),
            Some((stamp, Query::Dump(key))) => {
                let dump = self.live_record(key).and_then(|record| match from {
                    Some(Position::Dump(dump)) => Some((record, dump)),
                    _ if self.is_behind(key, stamp) => None,
                    _ => Some((record, self.begin_dump(record, reply)?)),
                });
                return match dump {
                    Some((record, dump)) => {
                        self.continue_dump(record, dump, reply).map(Position::Dump)
                    }
                    None => self.answer_whole(data, reply),
                };
            }
            _ => return self.answer_whole(data, reply),
        };
        let head = self.live_record(key).filter(|record| record.kind().is_none());
        let head = head.and_then(|record| record.head()).filter(|it| it.fields > STEP_ELEMENTS);
        match (head, from) {
            (Some(head), Some(Position::Field(from))) => {
                self.append_fields(head, part, from, ArrayWriter::resume(reply))
            }
            (Some(head), _) if !self.is_behind(key, stamp) => self.begin_fields(head, part, reply),
            _ => return self.answer_whole(data, reply),
        }
        .unwrap_or_else(|()| {
            reply.clear();
            error(reply, TOO_LONG);
            None
        })
    }

    fn answer_whole(&self, data: &[u8], reply: &mut Vec<u8>) -> Option<Position> {
        let shared = self.answer(data, reply);
        reply.extend_from_slice(&shared.unwrap_or_default());
        None
    }

    /// Whether the group clock is behind for a key of the query. Counts hits and misses if not.
    fn lags_for(&self, operation: &Operation<'_>, stamp: u64) -> bool {
        let times = Times { clock: self.clock.now, stamp: self.clock.at(stamp) };
        operation.keys().any(|key| self.live_at(times, key).is_err())
    }

    /// Fails at once if the number of fields shows that the reply would be too long.
    fn begin_fields(
        &self,
        head: Head,
        part: HashPart,
        reply: &mut Vec<u8>,
    ) -> Result<Option<Position>, ()> {
        self.gauges.hits.add(1);
        let framing = FRAMING_BYTES as u64;
        let name = (framing + NAME_BYTES_MIN) * u64::from(part != HashPart::Values);
        let value = framing * u64::from(part != HashPart::Names);
        // Fields with a deadline may have expired.
        if !head.has_ttl && head.fields * (name + value) > ANSWER_BYTES_MAX as u64 {
            return Err(());
        }
        let start = if part == HashPart::Both { ArrayWriter::map } else { ArrayWriter::array };
        self.append_fields(head, part, 0, start(reply))
    }

    /// Fails if the reply is too long.
    fn append_fields(
        &self,
        head: Head,
        part: HashPart,
        from: u64,
        mut array: ArrayWriter<'_>,
    ) -> Result<Option<Position>, ()> {
        let end = array.bytes() + Suspended::STEP_BYTES;
        let next = self.fields.page(head.hash, from, STEP_ELEMENTS as usize, |record| {
            if record.lives_at(self.clock.now) {
                put_field(&mut array, part, record);
            }
            if array.bytes() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if array.bytes() > ANSWER_BYTES_MAX { Err(()) } else { Ok(next.map(Position::Field)) }
    }
}
