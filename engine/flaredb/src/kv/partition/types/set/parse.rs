//! Numeric arguments that list, set and sorted-set commands have in common.

use crate::kv::partition::types::{Error, Result};
use crate::resp::number::parse_i64;

/// Parses an integer of at least `min`. Any other text gets `error`.
pub(crate) fn at_least(text: &[u8], min: u64, error: Error) -> Result<u64> {
    parse_i64(text).and_then(|n| u64::try_from(n).ok()).filter(|n| *n >= min).ok_or(error)
}

/// Parses the count of LPOP, SPOP, ZPOPMIN and ZPOPMAX.
pub(crate) fn pop_count(text: &[u8]) -> Result<u64> {
    at_least(text, 0, Error::new("ERR value is out of range, must be positive"))
}

/// Parses the number of keys of LMPOP, SINTERCARD and ZMPOP.
pub(crate) fn key_count(text: &[u8]) -> Result<usize> {
    let count = at_least(text, 1, Error::new("ERR numkeys should be greater than 0"))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Parses the LIMIT of SINTERCARD and ZINTERCARD, where 0 means no limit.
pub(crate) fn limit(text: &[u8]) -> Result<Option<u64>> {
    let limit = at_least(text, 0, Error::new("ERR LIMIT can't be negative"))?;
    Ok((limit > 0).then_some(limit))
}

/// Parses a count or rank that can be negated, as for SRANDMEMBER and LPOS.
pub(crate) fn signed_count(text: &[u8]) -> Result<i64> {
    match parse_i64(text).ok_or(Error::NOT_AN_INTEGER)? {
        i64::MIN => Err(Error::new(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        count => Ok(count),
    }
}
