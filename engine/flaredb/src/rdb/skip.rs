//! Skips values of unsupported types. They have no overall length, so each element must be parsed.

use std::io::Read;

use super::RdbError;
use super::input::Input;

/// Bytes of the identity of a stream's entry.
const STREAM_ID_BYTES: u64 = 16;

/// Reads over a value of this type and says what it is; none if the type is unknown.
pub(super) fn skip<R: Read>(
    input: &mut Input<R>,
    code: u8,
    is_valkey: bool,
) -> Result<Option<&'static str>, RdbError> {
    let name = match code {
        1 | 2 | 14 => {
            let count = input.length()?;
            input.skip_strings(count)?;
            if code == 2 { "set" } else { "list" }
        }
        3 | 5 => {
            skip_scores(input, code == 5)?;
            "sorted set"
        }
        10..=12 | 17 | 20 => {
            input.skip_string()?;
            match code {
                10 => "list",
                11 | 20 => "set",
                _ => "sorted set",
            }
        }
        18 => {
            for _ in 0..input.length()? {
                input.length()?;
                input.skip_string()?;
            }
            "list"
        }
        15 | 19 | 21 => {
            skip_stream(input, code)?;
            "stream"
        }
        26 | 27 if !is_valkey => {
            skip_stream(input, code)?;
            "stream"
        }
        28 if !is_valkey => {
            skip_array(input)?;
            "array"
        }
        _ => return Ok(None),
    };
    Ok(Some(name))
}

/// Reads over what a module saved: each part after its type, until the type that is the end.
pub(super) fn skip_module_parts<R: Read>(input: &mut Input<R>) -> Result<(), RdbError> {
    loop {
        let at = input.position();
        match input.length()? {
            0 => return Ok(()),
            // Numbers with and without a sign.
            1 | 2 => input.skip_lengths(1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => input.skip_string()?,
            _ => return Err(RdbError::Damaged { at, what: "unknown module data opcode" }),
        }
    }
}

/// Members with their scores, which were text before Redis 4.
fn skip_scores<R: Read>(input: &mut Input<R>, binary: bool) -> Result<(), RdbError> {
    for _ in 0..input.length()? {
        input.skip_string()?;
        let length = if binary { 8 } else { input.byte()? };
        // The three largest lengths stand for numbers that have no digits.
        input.skip(if length >= 253 { 0 } else { length.into() })?;
    }
    Ok(())
}

/// A stream. Later types have more in it: how its groups lag since 19, when consumers were active
/// since 21, what producers sent since 26, entries given back since 27.
fn skip_stream<R: Read>(input: &mut Input<R>, code: u8) -> Result<(), RdbError> {
    for _ in 0..input.length()? {
        input.skip_strings(2)?;
    }
    input.skip_lengths(if code >= 19 { 8 } else { 3 })?;
    for _ in 0..input.length()? {
        skip_group(input, code)?;
    }
    if code >= 26 {
        input.skip_lengths(2)?;
        for _ in 0..input.length()? {
            input.skip_string()?;
            for _ in 0..input.length()? {
                input.skip_string()?;
                input.skip_lengths(2)?;
            }
        }
        input.skip_lengths(2)?;
    }
    Ok(())
}

/// A group of consumers, with the entries that it has not acknowledged.
fn skip_group<R: Read>(input: &mut Input<R>, code: u8) -> Result<(), RdbError> {
    input.skip_string()?;
    input.skip_lengths(if code >= 19 { 3 } else { 2 })?;
    for _ in 0..input.length()? {
        input.skip(STREAM_ID_BYTES + 8)?;
        input.length()?;
    }
    for _ in 0..input.length()? {
        input.skip_string()?;
        input.skip(if code >= 21 { 16 } else { 8 })?;
        skip_stream_ids(input)?;
    }
    if code >= 27 {
        skip_stream_ids(input)?;
    }
    Ok(())
}

fn skip_stream_ids<R: Read>(input: &mut Input<R>) -> Result<(), RdbError> {
    let count = input.length()?;
    input.skip(count.saturating_mul(STREAM_ID_BYTES))
}

/// An array: where the next item goes, if that is known, then the items after their places.
fn skip_array<R: Read>(input: &mut Input<R>) -> Result<(), RdbError> {
    let count = input.length()?;
    if input.length()? == 1 {
        input.length()?;
    }
    for _ in 0..count {
        input.length()?;
        let at = input.position();
        match input.length()? {
            0 | 3 => input.skip_string()?,
            1 | 2 => input.skip(8)?,
            _ => return Err(RdbError::Damaged { at, what: "unknown array element type" }),
        }
    }
    Ok(())
}
