//! Encodes replies into a buffer.

use std::io::Write as _;

use flaredb_lua::Shortest;

use super::number::Decimal;

/// The version of the protocol that a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Version {
    /// RESP2, which every connection starts with.
    #[default]
    Two,
    /// RESP3, after `HELLO 3`.
    Three,
}

impl Version {
    /// Returns 2 or 3.
    #[must_use]
    pub(crate) fn number(self) -> i64 {
        if self == Self::Two { 2 } else { 3 }
    }
}

/// Appends replies in one version of the protocol.
#[derive(Debug)]
pub(crate) struct Writer<'a> {
    /// The output buffer.
    pub(crate) out: &'a mut Vec<u8>,
    /// The protocol version.
    pub(crate) version: Version,
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `out`.
    pub(crate) fn new(out: &'a mut Vec<u8>, version: Version) -> Self {
        Self { out, version }
    }

    /// Writes a simple string such as `OK`.
    pub(crate) fn status(&mut self, word: &str) {
        self.line(b'+', word.as_bytes());
    }

    /// Writes a simple string that need not be UTF-8.
    pub(crate) fn status_bytes(&mut self, word: &[u8]) {
        self.line(b'+', word);
    }

    /// Writes an error. `text` starts with the error code; line breaks become spaces.
    pub(crate) fn error(&mut self, text: &str) {
        self.error_bytes(text.as_bytes());
    }

    /// Like [`Writer::error`], for text that need not be UTF-8.
    pub(crate) fn error_bytes(&mut self, text: &[u8]) {
        self.out.push(b'-');
        let clean = |b: &u8| if matches!(b, b'\r' | b'\n') { b' ' } else { *b };
        self.out.extend(text.iter().map(clean));
        self.end();
    }

    /// Writes an integer.
    pub(crate) fn integer(&mut self, n: i64) {
        self.line(b':', Decimal::new(n).as_bytes());
    }

    /// Writes a bulk string.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        self.bulk_start(bytes.len());
        self.out.extend_from_slice(bytes);
        self.end();
    }

    /// Writes a bulk string header. Append `length` bytes, then call [`Writer::end`].
    pub(crate) fn bulk_start(&mut self, length: usize) {
        self.length(b'$', length);
    }

    /// Writes a verbatim string, or a bulk string in RESP2.
    pub(crate) fn verbatim(&mut self, text: &str) {
        if self.version == Version::Two {
            return self.bulk(text.as_bytes());
        }
        self.length(b'=', text.len() + 4);
        self.out.extend_from_slice(b"txt:");
        self.out.extend_from_slice(text.as_bytes());
        self.end();
    }

    /// Writes a double, or a bulk string in RESP2.
    pub(crate) fn double(&mut self, value: f64) {
        if self.version == Version::Three {
            self.out.push(b',');
        }
        let start = self.out.len();
        // Writing to memory does not fail.
        let _ = write!(self.out, "{}", Shortest(value));
        if self.version == Version::Two {
            // The header needs the length, so it is written last and moved to the front.
            let length = self.out.len() - start;
            self.bulk_start(length);
            self.out[start..].rotate_left(length);
        }
        self.end();
    }

    /// Writes a null, or a null bulk string in RESP2.
    pub(crate) fn nil(&mut self) {
        self.out.extend_from_slice(if self.version == Version::Two {
            b"$-1\r\n"
        } else {
            b"_\r\n"
        });
    }

    /// Writes a null, or a null array in RESP2.
    pub(crate) fn nil_array(&mut self) {
        self.out.extend_from_slice(if self.version == Version::Two {
            b"*-1\r\n"
        } else {
            b"_\r\n"
        });
    }

    /// Writes a bulk string, or a null for `None`.
    pub(crate) fn bulk_or_nil(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.nil(),
        }
    }

    /// Writes the header of an array of `len` elements.
    pub(crate) fn array(&mut self, len: usize) {
        self.length(b'*', len);
    }

    /// Writes the header of a set of `len` elements, or of an array in RESP2.
    pub(crate) fn set(&mut self, len: usize) {
        self.length(if self.version == Version::Two { b'*' } else { b'~' }, len);
    }

    /// Writes the header of a map, or of an array of alternating keys and values in RESP2.
    pub(crate) fn map(&mut self, pairs: usize) {
        match self.version {
            Version::Two => self.length(b'*', pairs * 2),
            Version::Three => self.length(b'%', pairs),
        }
    }

    #[inline(always)]
    fn length(&mut self, kind: u8, length: usize) {
        let digit = |n: usize| b'0' + (n % 10) as u8;
        match length {
            0..10 => self.out.extend_from_slice(&[kind, digit(length), b'\r', b'\n']),
            10..100 => {
                self.out.extend_from_slice(&[kind, digit(length / 10), digit(length), b'\r', b'\n'])
            }
            100..1000 => {
                let (hundreds, tens) = (digit(length / 100), digit(length / 10));
                self.out.extend_from_slice(&[kind, hundreds, tens, digit(length), b'\r', b'\n']);
            }
            _ => self.line(kind, Decimal::unsigned(length as u64).as_bytes()),
        }
    }

    fn line(&mut self, kind: u8, bytes: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(bytes);
        self.end();
    }

    /// Writes the terminating CRLF.
    pub(crate) fn end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }
}
