//! An HTTP client for ordinary requests. Tests of malformed or slow ones write to a socket.
//!
//! It speaks HTTP/1.0, in which a response has no chunks and ends with its connection.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::wait::TIMEOUT;

/// Returns a `GET` request. `path` may have a query.
#[must_use]
pub fn get(path: &str) -> Request {
    Request::new("GET", path, "")
}

/// Returns a `POST` request.
#[must_use]
pub fn post(path: &str, body: &str) -> Request {
    Request::new("POST", path, body).header("Content-Length", &body.len().to_string())
}

/// A request that can be sent any number of times, each on a new connection.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request line and the headers, each with its line end.
    head: String,
    body: String,
    timeout: Duration,
}

impl Request {
    fn new(method: &str, path: &str, body: &str) -> Self {
        let head = format!("{method} {path} HTTP/1.0\r\n");
        Self { head, body: body.to_owned(), timeout: TIMEOUT }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.head += &format!("{name}: {value}\r\n");
        self
    }

    /// Adds a header for each name and value.
    #[must_use]
    pub fn headers(self, headers: &[(&str, &str)]) -> Self {
        headers.iter().fold(self, |request, (name, value)| request.header(name, value))
    }

    /// Sets how long the server may be silent. The default is [`TIMEOUT`].
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends the request, and returns the status code and the body of the response.
    pub fn send(&self, address: SocketAddr) -> io::Result<(u16, String)> {
        let response = io::read_to_string(self.open(address)?)?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        Ok((code.ok_or(io::ErrorKind::InvalidData)?, body.to_owned()))
    }

    /// Sends the request, and returns the connection with the whole response unread.
    pub fn open(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.write_all(format!("{}\r\n{}", self.head, self.body).as_bytes())?;
        Ok(stream)
    }
}
