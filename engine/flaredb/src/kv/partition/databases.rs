//! Counts, lists and flushes the keys of one [`Database`].
//!
//! [`Query::Size`] and [`Query::Random`] concern database 0 unless [`in_database`] wraps them. A
//! scan has its database in its pattern. A flush takes several entries, each of which deletes the
//! keys of one page.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::request::Mutation;
use super::{EXPIRED_PER_ENTRY, Partition};
use crate::database::Database;
use crate::kv::format::codec::Operand::{Raw, Varint};
use crate::kv::format::codec::{Reader, encode, header};
use crate::kv::format::{Query, Write, entry, query};
use crate::slots::{SlotSet, slot_of};

/// The keys that one entry of a flush examines. It decides the effect of log entries.
pub(in crate::kv) const FLUSH_PAGE_KEYS: usize = if cfg!(test) { 16 } else { 10_000 };

/// The number of keys, and of those with an expiry, in each database but 0.
pub(crate) type DatabaseTotals = BTreeMap<Database, [u64; 2]>;

/// The keys of one database in a partition, including expired ones.
#[derive(Debug, Default)]
struct Size {
    keys: usize,
    expiring: usize,
    /// Indexed like [`Partition::slot_sizes`].
    by_slot: Vec<u32>,
}

/// The sizes of a partition's databases other than 0, if they have keys.
#[derive(Debug, Default)]
pub(in crate::kv) struct DatabaseSizes(BTreeMap<Database, Size>);

/// Encodes a query over all keys of a database.
pub(crate) fn in_database(database: Database, query: Query<'_>, stamp: u64) -> Bytes {
    let inner = query.encode(stamp);
    match database {
        Database::DEFAULT => inner,
        _ => encode(query::IN_DATABASE, stamp, &[Varint(database.number()), Raw(&inner)]),
    }
}

/// The inverse of [`in_database`].
pub(in crate::kv) fn decode_query(data: &[u8]) -> Option<(Database, Query<'_>)> {
    let (query::IN_DATABASE, _, operands) = header(data)? else {
        return Some((Database::DEFAULT, Query::decode(data)?.1));
    };
    let mut reader = Reader(operands);
    Some((Database::decode(reader.varint()?)?, Query::decode(reader.rest())?.1))
}

/// Encodes the flush of the page at a place. It must be restricted with
pub(crate) fn flush_page(database: Database, from: u64, stamp: u64) -> Bytes {
    encode(entry::FLUSH_DATABASE, stamp, &[Varint(database.number()), Varint(from)])
}

impl Partition {
    /// Counts a key that was added or removed. `index` is that of its slot in `slot_sizes`.
    #[inline]
    pub(super) fn count_in_database(&mut self, key: &[u8], index: Option<usize>, is_added: bool) {
        let (database, _) = Database::split(key);
        if database == Database::DEFAULT {
            return;
        }
        let new = || Size { by_slot: vec![0; self.slot_sizes.len()], ..Size::default() };
        let size = self.database_sizes.0.entry(database).or_insert_with(new);
        size.keys = if is_added { size.keys + 1 } else { size.keys - 1 };
        if let Some(count) = index.and_then(|index| size.by_slot.get_mut(index)) {
            *count = if is_added { *count + 1 } else { *count - 1 };
        }
        if size.keys == 0 {
            self.database_sizes.0.remove(&database);
        }
    }

    /// Notes that a counted key has gained or lost its expiry.
    #[inline]
    pub(super) fn count_expiry(&mut self, key: &[u8], is_gained: bool) {
        if let Some(size) = self.database_sizes.0.get_mut(&Database::split(key).0) {
            size.expiring = if is_gained { size.expiring + 1 } else { size.expiring - 1 };
        }
    }

    /// The number of a database's keys in all slots, including expired ones.
    pub(in crate::kv) fn database_size(&self, database: Database) -> usize {
        let sizes = &self.database_sizes.0;
        match database {
            Database::ALL => self.table.len(),
            Database::DEFAULT => self.table.len() - sizes.values().map(|s| s.keys).sum::<usize>(),
            _ => sizes.get(&database).map_or(0, |size| size.keys),
        }
    }

    /// Like [`Partition::database_size`], for some slots.
    pub(in crate::kv) fn database_size_in(&self, database: Database, slots: &SlotSet) -> usize {
        let (sizes, first) = (&self.database_sizes.0, self.descriptor.range.first);
        let count = |size: &Size| {
            let of_slot = |slot: u16| size.by_slot.get(usize::from(slot.checked_sub(first)?));
            slots.iter().filter_map(of_slot).map(|count| *count as usize).sum::<usize>()
        };
        match database {
            Database::ALL => self.keys_in(slots),
            Database::DEFAULT => self.keys_in(slots) - sizes.values().map(count).sum::<usize>(),
            _ => sizes.get(&database).map_or(0, count),
        }
    }

    /// Panics if a size differs from a recount.
    pub(super) fn assert_database_sizes(&self) {
        let mut counted = BTreeMap::new();
        for record in self.table.iter() {
            let (keys, expiring) = counted.entry(Database::split(record.key()).0).or_default();
            (*keys, *expiring) = (*keys + 1, *expiring + usize::from(record.deadline().is_some()));
        }
        counted.remove(&Database::DEFAULT);
        let sizes = self.database_sizes.0.iter().map(|(db, it)| (*db, (it.keys, it.expiring)));
        assert_eq!(BTreeMap::from_iter(sizes), counted, "keys by database");
    }

    /// Whether a database other than 0 has keys.
    #[inline]
    pub(in crate::kv) fn has_databases(&self) -> bool {
        !self.database_sizes.0.is_empty()
    }

    pub(in crate::kv) fn add_database_totals(&self, totals: &mut DatabaseTotals) {
        for (database, size) in &self.database_sizes.0 {
            let keys = match self.unowned {
                0 => size.keys,
                _ => self.database_size_in(*database, &self.descriptor.slots),
            };
            let [all, expiring] = totals.entry(*database).or_default();
            (*all, *expiring) = (*all + keys as u64, *expiring + size.expiring.min(keys) as u64);
        }
    }

    /// Deletes a database's keys in `slots` from a place on, while there are `visits` left. Returns
    /// the place at which they continue.
    pub(in crate::kv) fn flush(
        &mut self,
        (database, slots): (Database, &SlotSet),
        from: u64,
        visits: &mut usize,
        stamp: u64,
    ) -> Option<u64> {
        let size = self.database_size(database);
        if size == 0 {
            return None;
        } else if size == self.table.len() && *slots == self.descriptor.slots {
            self.apply(stamp, Mutation::Write(Write::Clear), EXPIRED_PER_ENTRY, &mut Vec::new());
            return None;
        }
        let mut doomed = Vec::new();
        let next = self.table.walk(from, |place, record| {
            let key = record.key();
            if database.name_of(key).is_some() && slots.contains(slot_of(key)) {
                doomed.push((place, key.to_vec()));
            }
            *visits = visits.saturating_sub(1);
            if *visits > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        doomed.iter().for_each(|(place, key)| _ = self.take(*place, key));
        next
    }
}
