//! A hash by which a repeated request is told from another with the same ID.
//!
//! The repetition may come from another build of the service. So the order of fields does not
//! count, and nor does a field that is zero, false, empty or absent, as a new one usually is.

use minicbor::Decoder;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::MARK;
use super::tokens::{Length, Token};
use crate::limits::DEPTH_MAX;

/// The hash of each value that is zero, false, empty or absent.
const BLANK: u64 = 0;

/// Returns `None` unless all values are named.
pub(crate) fn fingerprint<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Option<u64> {
    values.into_iter().try_fold(BLANK, |earlier, value| {
        Some(join(earlier, hash(&mut Decoder::new(value.strip_prefix(&MARK)?), 0)?))
    })
}

fn join(first: u64, second: u64) -> u64 {
    xxh3_64_with_seed(&second.to_le_bytes(), first)
}

fn hash(input: &mut Decoder<'_>, depth: usize) -> Option<u64> {
    // A variant with fields has two levels here. An ignored field may have any number.
    let part =
        |input: &mut Decoder<'_>| hash(input, Some(depth + 1).filter(|it| *it <= 2 * DEPTH_MAX)?);
    let (start, mut total) = (input.position(), BLANK);
    match Token::read(input).ok()? {
        Token::Null
        | Token::Bool(false)
        | Token::Unsigned(0)
        | Token::F32(0.0)
        | Token::F64(0.0) => {}
        Token::Text("") | Token::Bytes([]) => {}
        Token::Some => total = join(1, part(input)?),
        Token::Array(mut left) => {
            while left.advance(input) {
                total = join(total, part(input)?);
            }
        }
        Token::Map(mut left) => {
            let is_struct = left == Length(None);
            while left.advance(input) {
                let (key, value) = (part(input)?, part(input)?);
                if value != BLANK || !is_struct {
                    total = total.wrapping_add(join(key, value));
                }
            }
        }
        _ => total = xxh3_64(&input.input()[start..input.position()]),
    }
    Some(total)
}
