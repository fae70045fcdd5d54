//! Writes the reply of a collection command as RESP, in the client's protocol version.

use super::{Error, Result, double};
use crate::kv::answer::{error, written};
use crate::kv::number::Decimal;
use crate::kv::read::ANSWER_BYTES_MAX;

/// One [`Answer::Written`](crate::kv::Answer::Written) under construction.
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
    bytes_max: usize,
    is_resp3: bool,
}

impl<'a> Reply<'a> {
    /// Appends what `write` replies, or only its error.
    pub(crate) fn build(
        out: &'a mut Vec<u8>,
        is_resp3: bool,
        write: impl FnOnce(&mut Reply<'_>) -> Result<()>,
    ) {
        let start = out.len();
        written(out, b"");
        let bytes_max = ANSWER_BYTES_MAX;
        if let Err(failure) = write(&mut Reply { out, start, bytes_max, is_resp3 }) {
            out.truncate(start);
            error(out, failure.text());
        }
    }

    /// Lowers the size at which [`Reply::bulk`] fails.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    pub(crate) fn ok(&mut self) {
        self.line(b'+', b"OK");
    }

    pub(crate) fn integer(&mut self, n: i64) {
        self.line(b':', Decimal::new(n).as_bytes());
    }

    pub(crate) fn nil(&mut self) {
        self.null(b'$');
    }

    pub(crate) fn nil_array(&mut self) {
        self.null(b'*');
    }

    pub(crate) fn array(&mut self, len: usize) {
        self.header(b'*', len);
    }

    pub(crate) fn set(&mut self, len: usize) {
        self.header(if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    pub(crate) fn map(&mut self, pairs: usize) {
        if self.is_resp3 { self.header(b'%', pairs) } else { self.header(b'*', 2 * pairs) }
    }

    /// Fails if the whole reply would exceed 32 MiB.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        if self.out.len() - self.start + bytes.len() > self.bytes_max {
            return Err(Error::TOO_LONG);
        }
        self.header(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Writes a double, or a bulk string in RESP2.
    pub(crate) fn double(&mut self, value: f64) {
        if self.is_resp3 {
            self.out.push(b',');
            double::format(value, self.out);
        } else {
            let start = self.out.len();
            double::format(value, self.out);
            // The header needs the length, so it is written last and moved to the front.
            let len = self.out.len() - start;
            self.header(b'$', len);
            self.out[start..].rotate_left(len);
        }
        self.out.extend_from_slice(b"\r\n");
    }

    fn null(&mut self, resp2_kind: u8) {
        if self.is_resp3 { self.line(b'_', b"") } else { self.line(resp2_kind, b"-1") }
    }

    fn header(&mut self, kind: u8, len: usize) {
        self.line(kind, Decimal::unsigned(len as u64).as_bytes());
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }
}
