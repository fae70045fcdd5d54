//! Skips unsupported data. It has no overall length, so each element must be parsed.

use std::io::Read;

use super::RdbError;
use super::input::Input;

/// Skips a module's data: parts that are each prefixed by a type, up to the end marker.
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

/// Skips a stream's records of idempotent producers. Returns whether there were any.
pub(super) fn skip_producers<R: Read>(input: &mut Input<R>) -> Result<bool, RdbError> {
    input.skip_lengths(2)?;
    let producers = input.length()?;
    for _ in 0..producers {
        input.skip_string()?;
        for _ in 0..input.length()? {
            input.skip_string()?;
            input.skip_lengths(2)?;
        }
    }
    input.skip_lengths(2)?;
    Ok(producers > 0)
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
