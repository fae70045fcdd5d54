//! Integer and float increments of strings and hash fields.

use super::Partition;
use super::apply::Applied;
use crate::kv::format::float::Float;
use crate::kv::format::record::Record;
use crate::resp::number::{Decimal, parse_i64};

const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
const FIELD_NOT_AN_INTEGER: &str = "ERR hash value is not an integer";
const OVERFLOW: &str = "ERR increment or decrement would overflow";
const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const FIELD_NOT_A_FLOAT: &str = "ERR hash value is not a float";
const ENDLESS: &str = "ERR value is NaN or Infinity";
const NO_SUM: &str = "ERR increment would produce NaN or Infinity";

/// Adds `delta` to the current value. A missing value counts as zero.
fn integer_sum(present: Option<&[u8]>, delta: i64, no_integer: &'static str) -> Applied<i64> {
    let present = present.map_or(Some(0), parse_i64).ok_or(no_integer)?;
    present.checked_add(delta).ok_or(OVERFLOW)
}

fn float_sum(present: Option<&[u8]>, delta: Float, no_float: &'static str) -> Applied<String> {
    let present = present.map_or(Some(Float::ZERO), Float::parse).ok_or(no_float)?;
    present.plus(delta).map(Float::text).ok_or(NO_SUM)
}

impl Partition {
    pub(super) fn add_to(&mut self, key: &[u8], delta: i64) -> Applied<i64> {
        let found = self.lookup(key).string()?;
        let sum = integer_sum(self.value(found), delta, NOT_AN_INTEGER)?;
        self.put_at(found, Decimal::new(sum).as_bytes(), found.deadline);
        Ok(sum)
    }

    pub(super) fn add_float(&mut self, key: &[u8], delta: &[u8]) -> Applied<String> {
        let found = self.lookup(key).string()?;
        let delta = Float::parse(delta).ok_or(NOT_A_FLOAT)?;
        let sum = float_sum(self.value(found), delta, NOT_A_FLOAT)?;
        self.put_at(found, sum.as_bytes(), found.deadline);
        Ok(sum)
    }

    pub(super) fn hash_add(&mut self, key: &[u8], field: &[u8], delta: i64) -> Applied<i64> {
        let add = |present: Option<&[u8]>| {
            let sum = integer_sum(present, delta, FIELD_NOT_AN_INTEGER)?;
            Ok((sum, Decimal::new(sum)))
        };
        Ok(self.change_field(key, field, add, |(_, digits)| digits.as_bytes())?.0)
    }

    pub(super) fn hash_add_float(
        &mut self,
        key: &[u8],
        field: &[u8],
        delta: &[u8],
    ) -> Applied<String> {
        let delta = Float::parse(delta).ok_or(NOT_A_FLOAT)?;
        delta.plus(Float::ZERO).ok_or(ENDLESS)?;
        let add = |present: Option<&[u8]>| float_sum(present, delta, FIELD_NOT_A_FLOAT);
        self.change_field(key, field, add, |sum| sum.as_bytes())
    }

    /// Sets a field to the result of applying a function to its value.
    fn change_field<T>(
        &mut self,
        key: &[u8],
        field: &[u8],
        change: impl FnOnce(Option<&[u8]>) -> Applied<T>,
        bytes: impl FnOnce(&T) -> &[u8],
    ) -> Applied<T> {
        let (place, head) = self.head(key, std::iter::once(field))?;
        let present = head.and_then(|head| self.fields.get(head.hash, field));
        let deadline = present.and_then(Record::deadline);
        let changed = change(present.map(Record::value))?;
        let mut head = head.unwrap_or_else(|| self.new_hash());
        head.fields += u64::from(self.put_field(head.hash, field, bytes(&changed), deadline));
        self.changed(place, key, head);
        Ok(changed)
    }
}
