//! A connection between two members: plain bytes in and out, over TCP, with or without TLS.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use net::{Secure, TlsError};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// How long what was sent may stay unconfirmed before the connection is given up: the way there or
/// back is lost, whatever TCP still hopes.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the other side may be silent before the system asks whether it still exists. A learner
/// may have nothing to say for ever, and nothing else would tell it that its leader has gone.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;

pub(crate) struct PeerStream {
    stream: TcpStream,
    secure: Option<Secure>,
    /// What came in and is still sealed.
    raw: BytesMut,
    /// What goes out, and how much of it has gone.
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

    pub(crate) const fn secure(&self) -> Option<&Secure> {
        self.secure.as_ref()
    }

    /// Whether everything that was written has left.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sent == self.output.len()
    }

    /// Takes `plain`, which is empty then, to be sent.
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

    /// Sends what the other side takes now.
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

    /// Appends what has come to `plain`; false if nothing has.
    pub(crate) fn try_read(&mut self, plain: &mut BytesMut) -> io::Result<bool> {
        let secure = self.secure.as_mut();
        let buffer = if secure.is_some() { &mut self.raw } else { &mut *plain };
        buffer.reserve(READ_BYTES);
        match self.stream.try_read_buf(buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
        if let Some(secure) = secure {
            let opened = secure.open(&self.raw, plain);
            self.raw.clear();
            if secure.wants_seal() {
                secure.seal(&[], &mut self.output)?;
            }
            if let Err(error) = opened {
                // The other side is told why.
                self.try_flush()?;
                return Err(tls_error(error));
            }
            if secure.has_ended() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(true)
    }

    /// Waits until a push or a pull may do something.
    pub(crate) async fn ready(&self) -> io::Result<()> {
        let both = Interest::READABLE | Interest::WRITABLE;
        let interest = if self.is_flushed() { Interest::READABLE } else { both };
        self.stream.ready(interest).await.map(drop)
    }

    /// Waits for more bytes, and sends meanwhile.
    pub(crate) async fn read_more(&mut self, plain: &mut BytesMut) -> io::Result<()> {
        loop {
            self.try_flush()?;
            if self.try_read(plain)? {
                return self.try_flush();
            }
            self.ready().await?;
        }
    }
}

pub(crate) fn tls_error(error: TlsError) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, error)
}
