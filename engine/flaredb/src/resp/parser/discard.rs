//! Skips a command that exceeds a size limit, without buffering it.

use super::{ProtocolError, length_line};

/// The longest argument that is skipped: the default `proto-max-bulk-len` of Redis. A larger length
/// is more likely garbage than a value.
const BULK_BYTES_MAX: usize = 512 << 20;

/// The position within an array of bulk strings that is being skipped.
#[derive(Debug, Default)]
pub(crate) struct Discard {
    /// Arguments whose length has not been read; `None` before the array's length.
    arguments: Option<usize>,
    /// The rest of the current argument, including its line ending.
    bytes: usize,
}

impl Discard {
    /// Returns how many bytes of `input` belong to the command and can be dropped. The first call
    /// takes the start of the command, and each later one the bytes after those dropped.
    pub(crate) fn advance(&mut self, input: &[u8]) -> Result<usize, ProtocolError> {
        let mut at = 0;
        loop {
            let skipped = self.bytes.min(input.len() - at);
            (at, self.bytes) = (at + skipped, self.bytes - skipped);
            let Some((&marker, rest)) = input[at..].split_first().filter(|_| !self.is_done())
            else {
                return Ok(at);
            };
            let invalid = match (self.arguments, marker) {
                (None, b'*') => ProtocolError::ArrayLength,
                (Some(_), b'$') => ProtocolError::BulkLength,
                _ => return Err(ProtocolError::NotBulk(marker)),
            };
            let Some((length, end)) = length_line(rest).map_err(|()| invalid)? else {
                return Ok(at);
            };
            let length = usize::try_from(length).ok().filter(|length| *length <= BULK_BYTES_MAX);
            let length = length.ok_or(invalid)?;
            at += 1 + end;
            (self.arguments, self.bytes) = match self.arguments {
                None => (Some(length), 0),
                Some(left) => (Some(left - 1), length + 2),
            };
        }
    }

    /// Returns whether the whole command has been skipped.
    pub(crate) fn is_done(&self) -> bool {
        self.arguments == Some(0) && self.bytes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::reply::put_command;

    #[test]
    fn exactly_one_command_is_skipped_however_it_is_split() {
        let mut input = Vec::new();
        put_command(&mut input, &[b"SET", b"", &b"*1\r\n$4\r\nPING\r\n".repeat(9), b"NX"]);
        let length = input.len();
        put_command(&mut input, &[b"PING"]);
        for step in 1..input.len() {
            let (mut discard, mut start, mut end) = (Discard::default(), 0, 0);
            while !discard.is_done() {
                assert!(end < input.len(), "step {step}");
                end = (end + step).min(input.len());
                start += discard.advance(&input[start..end]).unwrap();
            }
            assert_eq!(start, length, "step {step}");
        }
    }

    #[test]
    fn malformed_input_is_still_an_error() {
        let error = |input: &[u8]| Discard::default().advance(input).unwrap_err();
        assert_eq!(error(b"*2\r\n$1\r\na\r\n!"), ProtocolError::NotBulk(b'!'));
        assert_eq!(error(b"*1\r\n$-1\r\n"), ProtocolError::BulkLength);
        assert_eq!(error(b"*1\r\n$536870913\r\n"), ProtocolError::BulkLength);
    }
}
