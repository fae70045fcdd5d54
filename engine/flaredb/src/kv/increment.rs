//! Integer and float increments of strings and hash fields.

use super::answer::{bulk, error, integer};
use super::apply::{deadline_of, has_head};
use super::float::Float;
use super::record::Record;
use super::{Partition, WRONG_TYPE};
use crate::resp::number::{Decimal, parse_i64};

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
const FIELD_NOT_AN_INTEGER: &str = "ERR hash value is not an integer";
const OVERFLOW: &str = "ERR increment or decrement would overflow";
const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const FIELD_NOT_A_FLOAT: &str = "ERR hash value is not a float";
const ENDLESS: &str = "ERR value is NaN or Infinity";
const NO_SUM: &str = "ERR increment would produce NaN or Infinity";

/// What adding comes to, or why it cannot be done.
type Sum<T> = Result<T, &'static str>;

/// Adds to what is there; nothing counts as zero.
fn integer_sum(present: Option<&[u8]>, delta: i64, no_integer: &'static str) -> Sum<i64> {
    let present = present.map_or(Some(0), parse_i64).ok_or(no_integer)?;
    present.checked_add(delta).ok_or(OVERFLOW)
}

fn float_sum(present: Option<&[u8]>, delta: Float, no_float: &'static str) -> Sum<String> {
    let present = present.map_or(Some(Float::ZERO), Float::parse).ok_or(no_float)?;
    present.plus(delta).map(Float::text).ok_or(NO_SUM)
}

impl Partition {
    pub(super) fn add_to(&mut self, key: &[u8], delta: i64, reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let found = self.live(place, key);
        if has_head(found) {
            return error(reply, WRONG_TYPE);
        }
        let present = self.table.find(place, key).map(Record::value);
        match integer_sum(present, delta, NOT_AN_INTEGER) {
            Ok(sum) => {
                self.put(place, key, Decimal::new(sum).as_bytes(), deadline_of(found));
                integer(reply, sum);
            }
            Err(text) => error(reply, text),
        }
    }

    pub(super) fn add_float(&mut self, key: &[u8], delta: &[u8], reply: &mut Vec<u8>) {
        let place = self.table.place(key);
        let found = self.live(place, key);
        if has_head(found) {
            return error(reply, WRONG_TYPE);
        }
        let present = self.table.find(place, key).map(Record::value);
        let delta = Float::parse(delta).ok_or(NOT_A_FLOAT);
        match delta.and_then(|delta| float_sum(present, delta, NOT_A_FLOAT)) {
            Ok(sum) => {
                self.put(place, key, sum.as_bytes(), deadline_of(found));
                bulk(reply, sum.as_bytes());
            }
            Err(text) => error(reply, text),
        }
    }

    pub(super) fn hash_add(&mut self, key: &[u8], field: &[u8], delta: i64, reply: &mut Vec<u8>) {
        let add = |present: Option<&[u8]>| {
            let sum = integer_sum(present, delta, FIELD_NOT_AN_INTEGER)?;
            Ok((sum, Decimal::new(sum)))
        };
        match self.change_field(key, field, add, |(_, digits)| digits.as_bytes()) {
            Ok((sum, _)) => integer(reply, sum),
            Err(text) => error(reply, text),
        }
    }

    pub(super) fn hash_add_float(
        &mut self,
        key: &[u8],
        field: &[u8],
        delta: &[u8],
        reply: &mut Vec<u8>,
    ) {
        let delta = match Float::parse(delta) {
            None => return error(reply, NOT_A_FLOAT),
            Some(delta) if delta.plus(Float::ZERO).is_none() => return error(reply, ENDLESS),
            Some(delta) => delta,
        };
        let add = |present: Option<&[u8]>| float_sum(present, delta, FIELD_NOT_A_FLOAT);
        match self.change_field(key, field, add, |sum| sum.as_bytes()) {
            Ok(sum) => bulk(reply, sum.as_bytes()),
            Err(text) => error(reply, text),
        }
    }

    /// Sets a field to what a function makes of its value.
    fn change_field<T>(
        &mut self,
        key: &[u8],
        field: &[u8],
        change: impl FnOnce(Option<&[u8]>) -> Sum<T>,
        bytes: impl FnOnce(&T) -> &[u8],
    ) -> Sum<T> {
        let place = self.table.place(key);
        let head = self.head(place, key, std::iter::once(field))?;
        let present = head.and_then(|head| self.fields.get(head.hash, field));
        let deadline = present.and_then(Record::deadline);
        let changed = change(present.map(Record::value))?;
        let mut head = head.unwrap_or_else(|| self.new_hash());
        head.fields += u64::from(self.put_field(head.hash, field, bytes(&changed), deadline));
        self.changed(place, key, head);
        Ok(changed)
    }
}
