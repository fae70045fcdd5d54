//! The buffers of one connection, with its optional TLS.

use std::io;

use bytes::BytesMut;
use engine::{Secure, TlsError};

/// An empty buffer is freed if it is larger.
const IDLE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Channel {
    secure: Option<Secure>,
    /// Plaintext.
    input: BytesMut,
    /// The bytes for the socket, of which the first `sent` have been written.
    output: Vec<u8>,
    sent: usize,
}

impl Channel {
    pub(super) fn new(secure: Option<Secure>) -> Self {
        Self { secure, input: BytesMut::new(), output: Vec::new(), sent: 0 }
    }

    /// Takes bytes from the socket, and returns the plaintext that has not been consumed.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<&mut BytesMut, TlsError> {
        if self.input.is_empty() && self.input.try_reclaim(IDLE_BYTES_MAX) {
            self.input = BytesMut::new();
        }
        match &mut self.secure {
            Some(secure) => secure.open(bytes, &mut self.input)?,
            None => self.input.extend_from_slice(bytes),
        }
        Ok(&mut self.input)
    }

    /// Returns the next bytes for the socket. Once the earlier ones are sent, it empties `plain`.
    pub(super) fn unsent(&mut self, plain: &mut Vec<u8>) -> io::Result<&[u8]> {
        if !self.has_unsent() {
            self.sent = 0;
            clear(&mut self.output);
            match &mut self.secure {
                Some(secure) => secure.seal(plain, &mut self.output)?,
                None => std::mem::swap(plain, &mut self.output),
            }
            clear(plain);
        }
        Ok(&self.output[self.sent..])
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.output.len()
    }

    /// Includes the bytes that have been sent, because they are freed together with the rest.
    pub(super) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    pub(super) fn note_sent(&mut self, bytes: usize) {
        self.sent += bytes;
    }
}

fn clear(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.shrink_to(IDLE_BYTES_MAX);
}
