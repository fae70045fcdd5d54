//! Buffered RDB input that tracks the offset, for errors, and the running checksum.

use std::io::{ErrorKind, Read};

use super::checksum::{self, Checksum};
use super::{RdbError, STRING_BYTES_MAX, lzf};

const BUFFER_BYTES: usize = 64 << 10;

/// The total bytes by which the strings of one value may expand beyond [`USUAL_RATIO`]. It allows
/// two strings of the maximum length that contain only zeros.
const SURPLUS_MAX: u64 = 2 * STRING_BYTES_MAX;
/// The bytes that each string counts toward a bound besides its length, because it is an
/// allocation.
const STRING_OVERHEAD_BYTES: u64 = 32;
/// Compressed strings rarely expand by more than this factor, although 90 is possible.
const USUAL_RATIO: u64 = 8;

/// A length, or the code of a special encoding that replaces it.
enum Length {
    Plain(u64),
    /// The string that follows is kept in another form.
    Form(u8),
}

/// Where the bytes come from.
pub(super) struct Input<R> {
    source: R,
    buffer: Vec<u8>,
    /// How much of the buffer holds bytes of the file.
    filled: usize,
    /// The number of buffered bytes that have been consumed.
    taken: usize,
    /// Where in the file the buffer begins.
    start: u64,
    /// The checksum of all bytes before the buffer.
    checksum: Checksum,
    /// The remaining budget for strings, in bytes.
    left: u64,
    /// By how much compressed strings that are still held expanded beyond the usual, in bytes.
    pub(super) surplus: u64,
}

impl<R: Read> Input<R> {
    pub(super) fn new(source: R) -> Self {
        Self::bounded(source, u64::MAX)
    }

    /// Creates an input whose strings may have at most `left` bytes in total.
    pub(super) fn bounded(source: R, left: u64) -> Self {
        let (buffer, checksum) = (vec![0; BUFFER_BYTES], checksum::start());
        Self { source, buffer, filled: 0, taken: 0, start: 0, checksum, left, surplus: 0 }
    }

    /// How many bytes were taken.
    pub(super) const fn position(&self) -> u64 {
        self.start + self.taken as u64
    }

    /// The checksum of all bytes that were taken.
    pub(super) fn checksum(&self) -> u64 {
        let mut checksum = self.checksum.clone();
        checksum.update(&self.buffer[..self.taken]);
        checksum.finalize()
    }

    /// Refills the buffer if it has been consumed. Returns false at the end of the file.
    fn fill(&mut self) -> Result<bool, RdbError> {
        if self.taken < self.filled {
            return Ok(true);
        }
        self.checksum.update(&self.buffer[..self.filled]);
        self.start += self.filled as u64;
        (self.taken, self.filled) = (0, 0);
        loop {
            match self.source.read(&mut self.buffer) {
                Ok(length) => {
                    self.filled = length;
                    return Ok(length > 0);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(RdbError::Io { at: self.start, error }),
            }
        }
    }

    /// The next byte, left where it is; none at the end of the file.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, RdbError> {
        Ok(self.fill()?.then(|| self.buffer[self.taken]))
    }

    /// Consumes the available bytes: at least one, and at most `most`.
    fn some(&mut self, most: u64) -> Result<&[u8], RdbError> {
        if !self.fill()? {
            return Err(RdbError::CutShort { at: self.position() });
        }
        let from = self.taken;
        let there = self.filled - from;
        self.taken += usize::try_from(most).map_or(there, |most| most.min(there));
        Ok(&self.buffer[from..self.taken])
    }

    pub(super) fn byte(&mut self) -> Result<u8, RdbError> {
        self.some(1).map(|bytes| bytes[0])
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut array = [0; N];
        let mut rest = &mut array[..];
        while !rest.is_empty() {
            let part = self.some(rest.len() as u64)?;
            let (now, later) = rest.split_at_mut(part.len());
            now.copy_from_slice(part);
            rest = later;
        }
        Ok(array)
    }

    /// Skips the given number of bytes.
    pub(super) fn skip(&mut self, mut bytes: u64) -> Result<(), RdbError> {
        while bytes > 0 {
            bytes -= self.some(bytes)?.len() as u64;
        }
        Ok(())
    }

    /// Refuses a string that is too long.
    fn check(&mut self, at: u64, length: u64) -> Result<(), RdbError> {
        let left = self.left.checked_sub(length).filter(|_| length <= STRING_BYTES_MAX);
        self.left = left.ok_or(RdbError::TooLong { at, bytes: length })?;
        Ok(())
    }

    /// Reads `length` bytes of the string that begins at offset `at`.
    fn bytes(&mut self, at: u64, length: u64) -> Result<Vec<u8>, RdbError> {
        self.check(at, length)?;
        // Allocate as data arrives, because the length may be corrupt.
        let mut bytes = Vec::new();
        let mut left = length;
        while left > 0 {
            let part = self.some(left)?;
            left -= part.len() as u64;
            bytes.extend_from_slice(part);
        }
        Ok(bytes)
    }

    fn length_or_form(&mut self) -> Result<Length, RdbError> {
        let at = self.position();
        let first = self.byte()?;
        Ok(Length::Plain(match first {
            ..=0x3f => first.into(),
            0x40..=0x7f => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            0x82..=0xbf => {
                return Err(RdbError::Damaged { at, what: "invalid length encoding" });
            }
            _ => return Ok(Length::Form(first & 0x3f)),
        }))
    }

    /// A length, a count or another number that is never negative.
    pub(super) fn length(&mut self) -> Result<u64, RdbError> {
        let at = self.position();
        match self.length_or_form()? {
            Length::Plain(length) => Ok(length),
            Length::Form(_) => {
                Err(RdbError::Damaged { at, what: "expected a length, found an encoded string" })
            }
        }
    }

    /// Skips `count` lengths.
    pub(super) fn skip_lengths(&mut self, count: u64) -> Result<(), RdbError> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// A string, in whichever form it is kept.
    pub(super) fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        let at = self.position();
        self.check(at, STRING_OVERHEAD_BYTES)?;
        let number = match self.length_or_form()? {
            Length::Plain(length) => return self.bytes(at, length),
            Length::Form(0) => i8::from_le_bytes(self.array()?).into(),
            Length::Form(1) => i16::from_le_bytes(self.array()?).into(),
            Length::Form(2) => i32::from_le_bytes(self.array()?),
            Length::Form(3) => return self.compressed(at),
            Length::Form(_) => {
                return Err(RdbError::Damaged { at, what: "unknown string encoding" });
            }
        };
        Ok(number.to_string().into_bytes())
    }

    fn compressed(&mut self, at: u64) -> Result<Vec<u8>, RdbError> {
        let (packed, length) = (self.length()?, self.length()?);
        self.check(at, length)?;
        self.surplus += length.saturating_sub(packed.saturating_mul(USUAL_RATIO));
        if self.surplus > SURPLUS_MAX {
            let what = "compressed strings exceed the decompression limit";
            return Err(RdbError::Damaged { at, what });
        }
        let packed = self.bytes(at, packed)?;
        lzf::expand(&packed, length as usize)
            .ok_or(RdbError::Damaged { at, what: "invalid LZF data" })
    }

    /// Skips a string, however long it is.
    pub(super) fn skip_string(&mut self) -> Result<(), RdbError> {
        let at = self.position();
        match self.length_or_form()? {
            Length::Plain(length) => self.skip(length),
            Length::Form(form @ 0..=2) => self.skip(1 << form),
            Length::Form(3) => {
                let packed = self.length()?;
                self.length()?;
                self.skip(packed)
            }
            Length::Form(_) => Err(RdbError::Damaged { at, what: "unknown string encoding" }),
        }
    }

    /// Skips `count` strings.
    pub(super) fn skip_strings(&mut self, count: u64) -> Result<(), RdbError> {
        (0..count).try_for_each(|_| self.skip_string())
    }
}
