//! Writes the reply of a collection command as RESP, in the client's protocol version.

use super::{Error, Result};
use crate::kv::answer::{error, written};
use crate::kv::read::ANSWER_BYTES_MAX;
use crate::resp::{Version, Writer};

/// One [`Answer::Written`](crate::kv::Answer::Written) under construction.
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    writer: Writer<'a>,
    start: usize,
    bytes_max: usize,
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
        let writer = Writer::new(out, if is_resp3 { Version::Three } else { Version::Two });
        if let Err(failure) = write(&mut Reply { writer, start, bytes_max: ANSWER_BYTES_MAX }) {
            out.truncate(start);
            error(out, failure.text());
        }
    }

    /// Lowers the size at which [`Reply::bulk`] fails.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.writer.version == Version::Three
    }

    pub(crate) fn ok(&mut self) {
        self.writer.status("OK");
    }

    pub(crate) fn integer(&mut self, n: i64) {
        self.writer.integer(n);
    }

    pub(crate) fn double(&mut self, value: f64) {
        self.writer.double(value);
    }

    pub(crate) fn nil(&mut self) {
        self.writer.nil();
    }

    pub(crate) fn nil_array(&mut self) {
        self.writer.nil_array();
    }

    pub(crate) fn array(&mut self, len: usize) {
        self.writer.array(len);
    }

    pub(crate) fn set(&mut self, len: usize) {
        self.writer.set(len);
    }

    pub(crate) fn map(&mut self, pairs: usize) {
        self.writer.map(pairs);
    }

    /// Fails if the whole reply would exceed 32 MiB.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        if self.writer.out.len() - self.start + bytes.len() > self.bytes_max {
            return Err(Error::TOO_LONG);
        }
        self.writer.bulk(bytes);
        Ok(())
    }
}
