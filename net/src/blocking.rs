//! A blocking TCP connection with optional TLS, for tools and for threads without a ring.
//!
//! `rustls::StreamOwned` does not fit: it runs the whole handshake in one call, so a caller cannot
//! bound its total time, and it hides the bytes that show which protocol the other side speaks.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::BytesMut;

use crate::tls::{Secure, TlsError};

const RECEIVE_BYTES: usize = 64 << 10;

/// A blocking TCP connection with optional TLS.
#[derive(Debug)]
pub struct BlockingStream {
    socket: TcpStream,
    secure: Option<Secure>,
}

impl BlockingStream {
    /// Wraps a new connection. A read or write fails with [`io::ErrorKind::WouldBlock`] after
    /// `timeout`.
    ///
    /// # Errors
    /// Fails if `timeout` is zero.
    pub fn new(socket: TcpStream, secure: Option<Secure>, timeout: Duration) -> io::Result<Self> {
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self { socket, secure })
    }

    /// Changes the timeout of reads.
    ///
    /// # Errors
    /// Fails if `timeout` is zero.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))
    }

    /// Sends the pending TLS records and `bytes`. During the handshake, `bytes` are buffered until
    /// [`Self::receive`] has completed it.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(secure) = &mut self.secure else { return self.socket.write_all(bytes) };
        let mut sealed = Vec::new();
        secure.seal(bytes, &mut sealed)?;
        self.socket.write_all(&sealed)
    }

    /// Sends the pending TLS records, reads from the socket once, and appends any plaintext to
    /// `input`. Returns `false` at the end of the TCP stream, with or without a `close_notify`.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out. If TLS fails, returns what `explain` makes of
    /// the cause and the bytes just read. The alert is then pending.
    pub fn receive(
        &mut self,
        input: &mut BytesMut,
        explain: impl FnOnce(TlsError, &[u8]) -> io::Error,
    ) -> io::Result<bool> {
        self.send(&[])?;
        let mut chunk = vec![0; RECEIVE_BYTES];
        let length = self.socket.read(&mut chunk)?;
        let bytes = &chunk[..length];
        match &mut self.secure {
            Some(secure) => secure.open(bytes, input).map_err(|error| explain(error, bytes))?,
            None => input.extend_from_slice(bytes),
        }
        Ok(length > 0)
    }
}
