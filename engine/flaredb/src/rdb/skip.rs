//! Skips unsupported data. It has no overall length, so each element must be parsed.

use std::io::Read;

use super::input::Input;
use super::{RdbError, opcode};

/// Bytes of a stream entry ID.
const STREAM_ID_BYTES: u64 = 16;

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

/// Skips the consumer groups of a stream of type `code`, and the records of idempotent producers
/// that follow them. Returns what was skipped, if anything.
pub(super) fn skip_stream_state<R: Read>(
    input: &mut Input<R>,
    code: u8,
) -> Result<Option<&'static str>, RdbError> {
    let (groups, mut producers) = (input.length()?, 0);
    for _ in 0..groups {
        skip_group(input, code)?;
    }
    if code >= opcode::STREAM_4 {
        input.skip_lengths(2)?;
        producers = input.length()?;
        for _ in 0..producers {
            input.skip_string()?;
            for _ in 0..input.length()? {
                input.skip_string()?;
                input.skip_lengths(2)?;
            }
        }
        input.skip_lengths(2)?;
    }
    Ok(match (groups, producers) {
        (0, 0) => None,
        (_, 0) => Some("consumer groups"),
        (0, _) => Some("IDMP records"),
        _ => Some("consumer groups and IDMP records"),
    })
}

/// A group of consumers, with the entries that it has not acknowledged.
fn skip_group<R: Read>(input: &mut Input<R>, code: u8) -> Result<(), RdbError> {
    input.skip_string()?;
    input.skip_lengths(if code >= opcode::STREAM_2 { 3 } else { 2 })?;
    for _ in 0..input.length()? {
        input.skip(STREAM_ID_BYTES + 8)?;
        input.length()?;
    }
    for _ in 0..input.length()? {
        input.skip_string()?;
        input.skip(if code >= opcode::STREAM_3 { 16 } else { 8 })?;
        skip_stream_ids(input)?;
    }
    if code >= opcode::STREAM_5 {
        skip_stream_ids(input)?;
    }
    Ok(())
}

fn skip_stream_ids<R: Read>(input: &mut Input<R>) -> Result<(), RdbError> {
    let count = input.length()?;
    input.skip(count.saturating_mul(STREAM_ID_BYTES))
}

/// An array: where the next item goes, if that is known, then the items after their places.
pub(super) fn skip_array<R: Read>(input: &mut Input<R>) -> Result<(), RdbError> {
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
