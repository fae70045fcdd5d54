//! Evaluates queries against the state at a timestamp.

mod dump;
mod hashes;
mod steps;

use std::ops::ControlFlow;

use bytes::Bytes;

pub(in crate::kv) use self::steps::Position;
use super::excerpt::ExcerptQuery;
use super::search::Search;
use super::types::Operation;
use super::{Partition, WRONG_TYPE};
use crate::database::Database;
use crate::kv::format::PLACE_BITS;
use crate::kv::format::answer::{
    ArrayWriter, behind, bulk, bulk_or_nil, error, integer, nil, old, status,
};
use crate::kv::format::glob::TOO_HARD;
use crate::kv::format::kind::Kind;
use crate::kv::format::query::{FieldAsk, KeyFilter, KeyKind, LifeUnit, Only, Query};
use crate::kv::format::record::{Head, Record};
use crate::slots::{SlotRange, SlotSet, slot_of};

pub(in crate::kv) const UNKNOWN_QUERY: &str =
    "ERR the query is of a kind this version does not know";

/// The maximum size of an array reply. A larger one would delay the core's other clients.
pub(crate) const ANSWER_BYTES_MAX: usize = 32 << 20;

/// The most keys that a page of a scan examines, regardless of COUNT, which is only a hint.
pub(crate) const SCAN_COUNT_MAX: usize = 10_000;

/// A page of a scan ends at this size, regardless of COUNT.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// A hash with up to this many fields is returned in one page, as in Redis, because some clients
/// never request the next page.
pub(super) const FIELDS_AT_ONCE: u64 = 512;

/// The milliseconds that Redis adds to a key's TTL before converting it to seconds.
const KEY_ROUNDING: u64 = 500;

/// The number of keys examined at a time in the search for a live one. Very many may have expired
/// and still be awaiting removal.
const SEARCHED_AT_ONCE: usize = 1000;

pub(crate) const TOO_LONG: &str = "ERR the reply would be longer than 32 MiB; ask for less at once";

const TOO_MANY: &str = "ERR no more than 100000 fields are drawn at once; ask for less";

/// Why a query has no plain answer.
enum Stop {
    /// The group clock is behind the query's stamp, and the answer depends on what happened in
    /// between.
    Behind,
    /// The answer would be too long.
    TooLong,
    /// The number of random fields requested exceeds the limit.
    TooMany,
    /// A name is too long for a pattern with stars like this one.
    TooHard,
    /// The key has a value of another type.
    WrongType,
}

impl Stop {
    /// The error text for the client. `Behind` is reported in another way.
    fn text(&self) -> &'static str {
        match self {
            Self::WrongType => WRONG_TYPE,
            Self::TooMany => TOO_MANY,
            Self::TooHard => TOO_HARD,
            Self::TooLong | Self::Behind => TOO_LONG,
        }
    }
}

/// The times at which a query is evaluated.
#[derive(Clone, Copy)]
struct Times {
    /// By the group's clock.
    clock: u64,
    /// By the clock of the node that asks, in the group's time.
    stamp: u64,
}

impl Partition {
    /// Appends the answer to a query. A long value is returned as shared bytes instead of being
    /// copied.
    pub(in crate::kv) fn answer(&self, data: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        let Some((stamp, query)) = Query::decode(data) else {
            self.answer_collection(data, None, reply);
            return None;
        };
        let stamp = self.clock.at(stamp);
        let asked = Times { clock: self.clock.now, stamp };
        let whole_value = match query {
            Query::Get(key) => self.string_at(asked, key).ok(),
            Query::HashField { key, field, ask: FieldAsk::Value } => {
                self.head_at(asked, key).ok().map(|head| self.field_at(asked, head, field))
            }
            _ => None,
        };
        if let Some(record) = whole_value {
            let shared = record.and_then(Record::shared);
            if shared.is_none() {
                bulk_or_nil(reply, record.map(Record::value));
            }
            return shared;
        }
        if let Query::Recent(query) = query {
            if self.clock.now < stamp {
                old(reply)
            } else {
                self.answer_now(query, reply)
            }
            return None;
        }
        let start = reply.len();
        let mut answered = self.answer_at(asked, query, reply);
        let mut head = start;
        if matches!(answered, Err(Stop::Behind)) {
            reply.truncate(start);
            behind(reply, data);
            head = reply.len();
            answered = self.answer_at(Times { clock: stamp, stamp }, query, reply);
        }
        if let Err(stop) = answered {
            reply.truncate(head);
            error(reply, stop.text());
        }
        None
    }

    /// Answers at the current time of the group clock. Used for reads inside a log entry.
    pub(in crate::kv) fn answer_now(&self, data: &[u8], reply: &mut Vec<u8>) {
        let Some((_, query)) = Query::decode(data) else {
            return self.answer_collection(data, Some(self.clock.now), reply);
        };
        let start = reply.len();
        let now = Times { clock: self.clock.now, stamp: self.clock.now };
        if let Err(stop) = self.answer_at(now, query, reply) {
            reply.truncate(start);
            error(reply, stop.text());
        }
    }

    /// Answers a collection command at a time of the group clock, or else at its own timestamp.
    fn answer_collection(&self, data: &[u8], time: Option<u64>, reply: &mut Vec<u8>) {
        let Some((stamp, operation)) = Operation::of_query(data) else {
            return match ExcerptQuery::decode(data) {
                Some(query) => self.answer_excerpt(query, reply),
                None => error(reply, UNKNOWN_QUERY),
            };
        };
        let stamp = time.unwrap_or_else(|| self.clock.at(stamp));
        let times = Times { clock: self.clock.now, stamp };
        let is_behind = operation.keys().any(|key| self.live_at(times, key).is_err());
        if is_behind {
            behind(reply, data);
        }
        operation.answer(self, if is_behind { stamp } else { times.clock }, reply);
    }

    fn answer_at(&self, times: Times, query: Query<'_>, reply: &mut Vec<u8>) -> Result<(), Stop> {
        match query {
            Query::Get(key) => {
                bulk_or_nil(reply, self.string_at(times, key)?.map(Record::value));
            }
            Query::Many(keys) => {
                let mut array = ArrayWriter::array(reply);
                for key in keys.iter() {
                    let string = self.live_at(times, key)?.filter(|record| !record.has_head());
                    array.item(string.map(Record::value));
                    check_length(&array)?;
                }
            }
            Query::Count(keys) => {
                let mut count = 0;
                for key in keys.iter() {
                    count += i64::from(self.live_at(times, key)?.is_some());
                }
                integer(reply, count);
            }
            Query::Length(key) => {
                let value = self.string_at(times, key)?.map_or(&[][..], Record::value);
                integer(reply, value.len() as i64);
            }
            Query::Life { key, unit } => {
                let record = self.live_at(times, key)?;
                integer(reply, self.remaining_ttl(record, unit, times, KEY_ROUNDING));
            }
            Query::Kind(key) => {
                let record = self.live_at(times, key)?;
                status(reply, record.map_or("none", type_name));
            }
            Query::Range { key, start, end } => {
                let value = self.string_at(times, key)?.map_or(&[][..], Record::value);
                bulk(reply, part(value, start, end));
            }
            Query::Size => {
                self.check_clock(times)?;
                let count = self.count_live(Database::DEFAULT, times.clock, &self.descriptor.slots);
                integer(reply, count as i64);
            }
            Query::Scan { from, count, only, pattern } => {
                self.check_clock(times)?;
                let wanted = |record: &Record| passes(record, only) && self.owns(record);
                self.scan(times.clock, from, count, wanted, pattern, reply)?;
            }
            Query::SlotSize(slot) => {
                self.check_clock(times)?;
                let slots = SlotRange { first: slot, last: slot }.into();
                let size = self.database_size_in(Database::DEFAULT, &slots) as i64;
                integer(reply, size - self.count_expired(times.clock, slot));
            }
            Query::Versions(keys) => {
                let mut array = ArrayWriter::array(reply);
                for key in keys.iter() {
                    array.item(Some(&self.version_of(key, self.live_at(times, key)?, times.clock)));
                }
            }
            Query::Random(from) => {
                self.check_clock(times)?;
                bulk_or_nil(reply, self.first_live_from(Database::DEFAULT, times.clock, from));
            }
            // This query is valid only at the top level.
            Query::Recent(_) => error(reply, UNKNOWN_QUERY),
            Query::Dump(key) => {
                let record = self.live_at(times, key)?;
                let dump = |record| self.dump(record, times.clock).ok_or(Stop::TooLong);
                bulk_or_nil(reply, record.map(dump).transpose()?.as_deref());
            }
            Query::Fact { key, fact } => match self.live_at(times, key)? {
                Some(record) => self.object_info(record, fact, reply),
                None => nil(reply),
            },
            Query::HashField { .. }
            | Query::HashMany { .. }
            | Query::HashLives { .. }
            | Query::HashAll { .. }
            | Query::HashSize(_)
            | Query::HashRandom { .. }
            | Query::HashScan { .. } => self.answer_hash(times, query, reply)?,
        }
        Ok(())
    }

    /// The time at which to evaluate a query over all keys, and whether the clock is behind it.
    pub(in crate::kv) fn time_for(&self, stamp: u64) -> (u64, bool) {
        let times = Times { clock: self.clock.now, stamp: self.clock.at(stamp) };
        self.check_clock(times).map_or((times.stamp, true), |()| (times.clock, false))
    }

    /// Counts the unexpired keys of a database in some of its slots.
    pub(in crate::kv) fn count_live(
        &self,
        database: Database,
        clock: u64,
        slots: &SlotSet,
    ) -> usize {
        let expired = self.deadlines.iter().take_while(|(deadline, _)| *deadline < clock);
        let is_whole = self.unowned == 0 && *slots == self.descriptor.slots;
        let size = match is_whole {
            true => self.database_size(database),
            false => self.database_size_in(database, slots),
        };
        if size == 0 || is_whole && size == self.table.len() {
            return size.saturating_sub(expired.take(size).count());
        }
        let expired = expired.flat_map(|(deadline, place)| {
            self.table.at(*place).filter(|record| record.deadline() == Some(*deadline))
        });
        let is_counted = |key| database.name_of(key).is_some() && slots.contains(slot_of(key));
        size - expired.filter(|record| is_counted(record.key())).count()
    }

    /// The string at a key.
    #[inline(always)]
    fn string_at(&self, times: Times, key: &[u8]) -> Result<Option<&Record>, Stop> {
        match self.live_at(times, key)? {
            Some(record) if record.has_head() => Err(Stop::WrongType),
            found => Ok(found),
        }
    }

    /// Whether a key is live. A hash is not if all of its fields have expired.
    #[inline(always)]
    pub(in crate::kv) fn is_live(&self, record: &Record, clock: u64) -> bool {
        let ttl_index = &self.fields.ttl_index;
        let dies =
            |head: Head| head.has_ttl && ttl_index.all_expired(head.hash, head.fields, clock);
        record.lives_at(clock) && !record.head().is_some_and(dies)
    }

    /// The name of a database's first live key at or behind a place, else of its first of all.
    pub(in crate::kv) fn first_live_from(
        &self,
        database: Database,
        clock: u64,
        from: u64,
    ) -> Option<&[u8]> {
        let mut found = None;
        for start in [from & ((1 << PLACE_BITS) - 1), 0] {
            let mut next = (self.database_size(database) > 0).then_some(start);
            while let (None, Some(place)) = (found, next) {
                next = self.table.page(place, SEARCHED_AT_ONCE, |record| {
                    if found.is_none() && self.owns(record) && self.is_live(record, clock) {
                        found = database.name_of(record.key());
                    }
                    found.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
                });
            }
        }
        found
    }

    /// Converts milliseconds to seconds by adding `rounding` and discarding the remainder.
    fn remaining_ttl(
        &self,
        record: Option<&Record>,
        unit: LifeUnit,
        times: Times,
        rounding: u64,
    ) -> i64 {
        let Some(record) = record else { return -2 };
        let Some(deadline) = record.deadline() else {
            return -1;
        };
        let now = times.stamp.max(times.clock);
        let millis =
            if unit.absolute { self.clock.date_of(deadline) } else { deadline.saturating_sub(now) };
        let shown = if unit.millis { millis } else { millis.saturating_add(rounding) / 1000 };
        i64::try_from(shown).unwrap_or(i64::MAX)
    }

    /// Whether a key or one of its fields expires between the group clock and a timestamp.
    pub(in crate::kv) fn is_behind(&self, key: &[u8], stamp: u64) -> bool {
        let times = Times { clock: self.clock.now, stamp: self.clock.at(stamp) };
        self.expires_between(times, self.table.find(self.table.place(key), key))
    }

    #[inline]
    fn expires_between(&self, times: Times, record: Option<&Record>) -> bool {
        let deadline = record.and_then(Record::deadline).unwrap_or(u64::MAX);
        let ttl_hash = record.and_then(Record::head).filter(|head| head.has_ttl);
        let loses = |h: Head| self.fields.ttl_index.expires(h.hash, times.clock, times.stamp);
        (times.clock..times.stamp).contains(&deadline) || ttl_hash.is_some_and(loses)
    }

    /// The record of a key that is alive by both clocks.
    #[inline(always)]
    fn live_at(&self, times: Times, key: &[u8]) -> Result<Option<&Record>, Stop> {
        let found = self.table.find(self.table.place(key), key);
        if self.expires_between(times, found) {
            return Err(Stop::Behind);
        }
        let live = found.filter(|record| self.is_live(record, times.clock));
        let counter = if live.is_some() { &self.gauges.hits } else { &self.gauges.misses };
        counter.add(1);
        Ok(live)
    }

    /// Checks that no key expires between the group clock and the stamp, and no field either,
    /// because a field's expiry may remove its key.
    fn check_clock(&self, times: Times) -> Result<(), Stop> {
        if self.fields.ttl_index.any_expires(times.clock, times.stamp) {
            return Err(Stop::Behind);
        }
        match self.deadlines.range((times.clock, 0)..).next() {
            Some((deadline, _)) if *deadline < times.stamp => Err(Stop::Behind),
            _ => Ok(()),
        }
    }

    /// Counts the keys of database 0 in a slot that have expired and are not removed yet.
    fn count_expired(&self, clock: u64, slot: u16) -> i64 {
        let late = self.deadlines.iter().take_while(|(deadline, _)| *deadline < clock);
        let records = late.take(SCAN_COUNT_MAX).flat_map(|(deadline, place)| {
            self.table.at(*place).filter(|record| record.deadline() == Some(*deadline))
        });
        let names = records.filter_map(|record| Database::DEFAULT.name_of(record.key()));
        names.filter(|name| slot_of(name) == slot).count() as i64
    }

    fn scan(
        &self,
        clock: u64,
        from: u64,
        count: u64,
        wanted: impl Fn(&Record) -> bool,
        pattern: &[u8],
        reply: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(SCAN_COUNT_MAX);
        let (database, pattern) = Database::split(pattern);
        let (mut page, mut search) = (ArrayWriter::page(reply), Search::new(pattern));
        let next = if from >> PLACE_BITS == 0 {
            self.table.page(from, count, |record| {
                let name = database.name_of(record.key()).filter(|name| search.finds(name));
                let fits = check_length(&page).is_ok();
                if fits && name.is_some() && wanted(record) && self.is_live(record, clock) {
                    page.item(name);
                }
                search.go_on(fits)
            })
        } else {
            None
        };
        search.end().ok_or(Stop::TooHard)?;
        check_length(&page)?;
        page.finish_page(next);
        Ok(())
    }
}

pub(in crate::kv) fn passes(record: &Record, only: Only) -> bool {
    match KeyFilter::of(only) {
        KeyFilter::All => true,
        KeyFilter::Kind(kind) => kind.name() == type_name(record),
        KeyFilter::Collection(kind) => record.kind() == Some(kind),
        KeyFilter::Slot(slot) => slot == slot_of(record.key()),
    }
}

fn type_name(record: &Record) -> &'static str {
    let other = if record.has_head() { KeyKind::Hash } else { KeyKind::String };
    record.kind().map_or(other.name(), Kind::name)
}

fn check_length(array: &ArrayWriter<'_>) -> Result<(), Stop> {
    if array.bytes() > ANSWER_BYTES_MAX { Err(Stop::TooLong) } else { Ok(()) }
}

/// The part of a value between two places, both included; negative ones count from the end.
fn part(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return b"";
    }
    let place = |at: i64| {
        if at < 0 { length.saturating_add(at).max(0) } else { at }
    };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end || length == 0 {
        return b"";
    }
    &value[start as usize..=end as usize]
}
