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

/// Offers those methods of the [`Writer`] that write a few bytes at most.
macro_rules! delegate {
    ($($name:ident($($arg:ident: $type:ty)?)),+) => {$(
        pub(crate) fn $name(&mut self $(, $arg: $type)?) {
            self.writer.$name($($arg)?);
        }
    )+};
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

    /// Fails if the whole reply would exceed 32 MiB.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        if self.writer.out.len() - self.start + bytes.len() > self.bytes_max {
            return Err(Error::TOO_LONG);
        }
        self.writer.bulk(bytes);
        Ok(())
    }

    delegate! {
        array(len: usize), map(len: usize), set(len: usize),
        integer(n: i64), double(value: f64), nil(), nil_array()
    }
}
