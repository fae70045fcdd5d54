//! The work that follows from a command's arguments and stored values, from command version 14 on.

use std::collections::BTreeSet;

use super::{CHANGE, COMPARE, TRANSACTION_WORK_MAX, of_bytes};
use crate::kv::format::float::DIGITS_MAX;
use crate::kv::format::query::KeyFact;
use crate::kv::format::record::Record;
use crate::kv::format::{Query, Write};
use crate::kv::partition::Partition;
use crate::kv::partition::field_order::order_of;
use crate::kv::partition::read::{FIELDS_AT_ONCE, SCAN_COUNT_MAX};
use crate::kv::partition::request::Decoded;
use crate::kv::partition::types::{Db, Family, hyperloglog};

/// The most work of editing a string again. A string of up to 16 KiB may be copied each time.
const REPEATED_EDIT: u64 = 256;

/// Estimates the steps of one transaction.
#[derive(Debug, Default)]
pub(super) struct Estimator {
    /// The strings that bit commands have written, or that were edited. Only the first write copies
    /// one.
    written: BTreeSet<Vec<u8>>,
}

impl Estimator {
    /// The work of an edit in command version 16.
    pub(super) fn work_of_edit(&mut self, of: &Partition, edit: Decoded<'_>) -> u64 {
        let copy = of.work_on_stored(edit);
        let long = edit.keys().first().filter(|_| copy > REPEATED_EDIT);
        let is_repeated = long.is_some_and(|key| !self.written.insert(key.to_vec()));
        if is_repeated { REPEATED_EDIT } else { copy }
    }

    pub(super) fn work(&mut self, of: &Partition, command: Decoded<'_>) -> u64 {
        let Decoded::Collection(operation) = command else {
            return of.work_on_stored(command) + of.further_work(command).unwrap_or(0);
        };
        match operation.id().family() {
            Family::HyperLogLog => hyperloglog::work_of(&Db::new(of, of.clock.now), &operation),
            // They report the bytes that they read or add.
            Family::Bitmap => {
                let key = command.keys().first().filter(|_| operation.command().writes());
                let is_first = key.is_some_and(|key| self.written.insert(key.to_vec()));
                if is_first { of.work_on_stored(command) } else { 0 }
            }
            _ => of.work_on_stored(command),
        }
    }
}

/// The work of formatting a command's answer. For a float it is quadratic.
pub(super) fn of_answer(command: Decoded<'_>, bytes: u64) -> u64 {
    match command {
        Decoded::Write(Write::AddFloat { .. } | Write::HashAddFloat { .. }) => bytes * bytes / 128,
        _ => 0,
    }
}

impl Partition {
    /// The work of a string or hash command that version 8 does not count.
    fn further_work(&self, command: Decoded<'_>) -> Option<u64> {
        let parsing = |number: &Record| number.value().len().min(DIGITS_MAX) as u64;
        let head = |key| self.live_record(key)?.head();
        match command {
            Decoded::Write(Write::AddFloat { key, .. }) => self.live_record(key).map(parsing),
            Decoded::Write(Write::HashAddFloat { key, field, .. }) => {
                let number = self.fields.get(head(key)?.hash, field);
                number.map(parsing).or_else(|| self.work_on_order(key, true))
            }
            Decoded::Write(
                Write::HashSet { key, .. }
                | Write::HashSetFor { key, .. }
                | Write::HashAdd { key, .. },
            ) => self.work_on_order(key, true),
            Decoded::Query(
                Query::HashScan { key, .. }
                | Query::HashAll { key, .. }
                | Query::HashRandom { key, .. },
            ) => self.work_on_order(key, false),
            Decoded::Write(Write::Copy { key, .. }) => {
                // With more fields, their number alone exceeds the limit.
                let head =
                    head(key).filter(|it| CHANGE * it.fields <= TRANSACTION_WORK_MAX.into())?;
                Some(self.fields.of(head.hash).map(|it| of_bytes(it.packed().len())).sum())
            }
            Decoded::Query(Query::Fact { key, fact }) => {
                let visits = match fact {
                    KeyFact::Memory { samples: 0 } => u64::MAX,
                    KeyFact::Memory { samples } => samples,
                    _ => FIELDS_AT_ONCE,
                };
                Some(4 * COMPARE * visits.min(head(key)?.fields).min(SCAN_COUNT_MAX as u64))
            }
            _ => None,
        }
    }

    /// The work of hashing the names of a hash that keeps its order. A write does that only if
    /// most of the order is outdated.
    fn work_on_order(&self, key: &[u8], is_write: bool) -> Option<u64> {
        let record = self.live_record(key)?;
        let (order, head) = (order_of(record)?, record.head()?);
        let names = self.fields.of(head.hash).map(|it| COMPARE + of_bytes(it.key().len()));
        (!is_write || order.len() as u64 / 4 > 2 * head.fields).then(|| names.sum())
    }
}
