//! Evaluates hash queries.

use super::{FIELDS_AT_ONCE, PAGE_BYTES, SCAN_COUNT_MAX, Stop, Times, check_length};
use crate::kv::format::answer::{ArrayWriter, bulk_or_nil, integer};
use crate::kv::format::query::{Drawn, FieldAsk, HashPart, Query};
use crate::kv::format::record::{Head, Record};
use crate::kv::partition::Partition;
use crate::kv::partition::random::Sampler;
use crate::kv::partition::search::Search;
use crate::kv::storage::fields::field;

/// The milliseconds that Redis adds to a field's TTL before converting it to seconds.
const FIELD_ROUNDING: u64 = 999;

/// The most fields sampled with repetition. Short fields would take seconds to fill a reply.
const DRAWN_MAX: u64 = 100_000;

/// Appends the name of a field, its value or both.
pub(super) fn put_field(array: &mut ArrayWriter<'_>, part: HashPart, record: &Record) {
    if part != HashPart::Values {
        array.item(Some(field(record)));
    }
    if part != HashPart::Names {
        array.item(Some(record.value()));
    }
}

impl Partition {
    pub(super) fn answer_hash(
        &self,
        times: Times,
        query: Query<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        match query {
            Query::HashField { key, field, ask } => {
                let head = self.head_at(times, key)?;
                let value = self.field_at(times, head, field).map(Record::value);
                match ask {
                    FieldAsk::Value => bulk_or_nil(reply, value),
                    FieldAsk::Presence => integer(reply, i64::from(value.is_some())),
                    FieldAsk::Length => integer(reply, value.map_or(0, <[u8]>::len) as i64),
                }
            }
            Query::HashMany { key, fields } => {
                let head = self.head_at(times, key)?;
                let mut array = ArrayWriter::array(reply);
                for field in fields.iter() {
                    array.item(self.field_at(times, head, field).map(Record::value));
                    check_length(&array)?;
                }
            }
            Query::HashLives { key, unit, fields } => {
                let head = self.head_at(times, key)?;
                let mut array = ArrayWriter::answers(reply);
                for field in fields.iter() {
                    let record = self.field_at(times, head, field);
                    array.integer(self.remaining_ttl(record, unit, times, FIELD_ROUNDING));
                }
            }
            Query::HashAll { key, part } => {
                let hash = self.hash_at(times, key)?;
                let both = part == HashPart::Both;
                let mut array =
                    if both { ArrayWriter::map(reply) } else { ArrayWriter::array(reply) };
                let all = hash.into_iter().flat_map(|hash| self.listed_fields(hash));
                for record in all.filter(|record| record.lives_at(times.clock)) {
                    put_field(&mut array, part, record);
                    check_length(&array)?;
                }
            }
            Query::HashSize(key) => {
                let head = self.head_at(times, key)?;
                let dead = |head: Head| self.expired_fields(head, times.clock);
                integer(
                    reply,
                    head.map_or(0, |head| head.fields.saturating_sub(dead(head)) as i64),
                );
            }
            Query::HashRandom { key, drawn, values, seed } => {
                let head = self.head_at(times, key)?;
                let mut draw = head.map(|head| Sampler::new(&self.fields, head, seed, times.clock));
                if drawn == Drawn::One {
                    let one = draw.as_mut().and_then(Sampler::one);
                    bulk_or_nil(reply, one.map(field));
                    return Ok(());
                }
                let mut array =
                    if values { ArrayWriter::pairs(reply) } else { ArrayWriter::array(reply) };
                let mut give = |record: &Record| {
                    array.item(Some(field(record)));
                    if values {
                        array.item(Some(record.value()));
                    }
                    check_length(&array)
                };
                match (draw, drawn) {
                    (Some(_), Drawn::Any(count)) if count > DRAWN_MAX => return Err(Stop::TooMany),
                    (Some(mut draw), Drawn::Any(count)) => {
                        (0..count).filter_map(|_| draw.one()).try_for_each(&mut give)?;
                    }
                    (Some(mut draw), Drawn::Different(count)) => {
                        let count = usize::try_from(count).unwrap_or(usize::MAX);
                        draw.different(count).into_iter().try_for_each(&mut give)?;
                    }
                    _ => {}
                }
            }
            Query::HashScan { key, from, count, pattern } => {
                let hash = self.hash_at(times, key)?;
                let head = hash.and_then(Record::head);
                let few = head.is_some_and(|head| head.fields <= FIELDS_AT_ONCE);
                let count = if few { count.max(FIELDS_AT_ONCE) } else { count };
                let count = usize::try_from(count).unwrap_or(usize::MAX).min(SCAN_COUNT_MAX);
                let (mut page, mut search) = (ArrayWriter::page(reply), Search::new(pattern));
                let mut visit = |record: &Record| {
                    if record.lives_at(times.clock) && search.finds(field(record)) {
                        page.item(Some(field(record)));
                        page.item(Some(record.value()));
                    }
                    search.go_on(page.bytes() <= PAGE_BYTES)
                };
                // An order has no cursor, so it is used only if the hash fits in one page.
                let ordered = hash.filter(|_| from == 0).and_then(|it| self.fields_in_order(it));
                let ordered = ordered.map(Vec::from_iter).filter(|all| {
                    all.iter().map(|it| it.packed().len()).sum::<usize>() <= PAGE_BYTES / 16
                });
                let next = match ordered {
                    Some(all) => {
                        all.into_iter().for_each(|record| _ = visit(record));
                        None
                    }
                    None => head.and_then(|head| self.fields.page(head.hash, from, count, visit)),
                };
                self.work.add(search.work());
                search.end().ok_or(Stop::TooHard)?;
                page.finish_page(next);
            }
            _ => {}
        }
        Ok(())
    }

    /// The head of the hash at a key.
    pub(super) fn head_at(&self, times: Times, key: &[u8]) -> Result<Option<Head>, Stop> {
        Ok(self.hash_at(times, key)?.and_then(Record::head))
    }

    fn hash_at(&self, times: Times, key: &[u8]) -> Result<Option<&Record>, Stop> {
        match self.live_at(times, key)? {
            Some(record) if !record.has_head() || record.kind().is_some() => Err(Stop::WrongType),
            found => Ok(found),
        }
    }

    /// A live field of the hash with this head.
    pub(super) fn field_at(
        &self,
        times: Times,
        head: Option<Head>,
        field: &[u8],
    ) -> Option<&Record> {
        let record = self.fields.get(head?.hash, field);
        record.filter(|record| record.lives_at(times.clock))
    }

    /// Counts the fields of a hash that have expired and are not removed yet.
    pub(super) fn expired_fields(&self, head: Head, clock: u64) -> u64 {
        if head.has_ttl {
            self.fields.ttl_index.count_expired(head.hash, clock, SCAN_COUNT_MAX)
        } else {
            0
        }
    }
}
