//! A non-blocking byte stream to a peer, over TCP with optional TLS.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use bytes::BytesMut;
use net::health::Segments;
use net::{Channel, Hello, Refusal, Secure, Tls, TlsError};
use raft_core::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// How long sent data may remain unacknowledged before the connection is closed.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(4);
/// TCP keepalive idle time and interval. A learner may never send anything, so it has no other way
/// to detect a dead connection to its leader.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;

pub(crate) struct PeerStream {
    stream: TcpStream,
    secure: Option<Secure>,
    /// Received bytes that are not yet decrypted.
    raw: BytesMut,
    /// Output buffer, of which `sent` bytes have been written.
    output: Vec<u8>,
    sent: usize,
}

impl PeerStream {
    pub(crate) fn new(stream: TcpStream, secure: Option<Secure>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        let keepalive =
            TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
        socket.set_tcp_keepalive(&keepalive)?;
        socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
        Ok(Self { stream, secure, raw: BytesMut::new(), output: Vec::new(), sent: 0 })
    }

    /// Starts a dialed connection to `peer`, in plaintext if `tls` is `None`.
    pub(crate) fn dialed(socket: TcpStream, peer: NodeId, tls: Option<&Tls>) -> io::Result<Self> {
        Self::new(socket, tls.map(|tls| tls.dial(peer)).transpose().map_err(tls_error)?)
    }

    pub(crate) const fn secure(&self) -> Option<&Secure> {
        self.secure.as_ref()
    }

    pub(crate) fn channel(&self) -> Channel {
        Channel::of(self.secure())
    }

    /// Ends the TLS session without notice. No byte may be in flight.
    pub(crate) fn into_socket(self) -> TcpStream {
        self.stream
    }

    pub(crate) fn segments(&self) -> Segments {
        Segments::of_socket(self.stream.as_fd()).unwrap_or_default()
    }

    pub(crate) fn is_closed_by_peer(&self) -> bool {
        net::is_closed_by_peer(self.stream.as_fd())
    }

    /// Like [`PeerStream::write`], and waits until the socket has taken all output.
    pub(crate) async fn write_all(&mut self, plain: &mut Vec<u8>) -> io::Result<()> {
        self.write(plain)?;
        while !self.is_flushed() {
            self.stream.writable().await?;
            self.try_flush()?;
        }
        Ok(())
    }

    /// Returns whether all output has been written to the socket.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sent == self.output.len()
    }

    /// Moves `plain` into the output buffer, leaving it empty.
    pub(crate) fn write(&mut self, plain: &mut Vec<u8>) -> io::Result<()> {
        if self.is_flushed() {
            self.output.clear();
            self.sent = 0;
        }
        match &mut self.secure {
            Some(secure) => secure.seal(plain, &mut self.output)?,
            None if self.output.is_empty() => std::mem::swap(&mut self.output, plain),
            None => self.output.extend_from_slice(plain),
        }
        plain.clear();
        Ok(())
    }

    /// Writes as much output as the socket accepts without blocking.
    pub(crate) fn try_flush(&mut self) -> io::Result<()> {
        while !self.is_flushed() {
            match self.stream.try_write(&self.output[self.sent..]) {
                Ok(sent) => self.sent += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Appends received plaintext to `plain`. Returns `false` if the socket had no data.
    pub(crate) fn try_read(&mut self, plain: &mut BytesMut) -> io::Result<bool> {
        let buffer = if self.secure.is_some() { &mut self.raw } else { &mut *plain };
        buffer.reserve(READ_BYTES);
        match self.stream.try_read_buf(buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
        if self.secure.take_if(|secure| secure.falls_back_on(&self.raw)).is_some() {
            plain.unsplit(std::mem::take(&mut self.raw));
        }
        if let Some(secure) = &mut self.secure {
            let opened = secure.open(&self.raw, plain);
            self.raw.clear();
            if secure.wants_seal() {
                secure.seal(&[], &mut self.output)?;
            }
            if let Err(error) = opened {
                // Send the TLS alert.
                self.try_flush()?;
                return Err(tls_error(error));
            }
            if secure.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(true)
    }

    /// Waits until the socket is readable, or writable while output is pending.
    pub(crate) async fn ready(&self) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        let interest = if self.is_flushed() { Interest::READABLE } else { both };
        self.stream.ready(interest).await.map(drop)
    }

    /// Waits for more input, flushing output meanwhile.
    pub(crate) async fn read_more(&mut self, plain: &mut BytesMut) -> io::Result<()> {
        loop {
            self.try_flush()?;
            if self.try_read(plain)? {
                return self.try_flush();
            }
            self.ready().await?;
        }
    }

    /// Waits for the hello of a peer that sends nothing more until it gets a reply.
    pub(crate) async fn read_hello(&mut self) -> io::Result<Hello> {
        let mut input = BytesMut::new();
        loop {
            self.read_more(&mut input).await?;
            if let Some(hello) = net::read_hello(&mut input).map_err(handshake_error)? {
                return Ok(hello);
            }
        }
    }
}

pub(crate) fn handshake_error(refusal: Refusal) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, refusal)
}

pub(crate) fn tls_error(error: TlsError) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, error)
}
