//! The blocking HTTP client of the command-line tools and the benchmarks.
//!
//! A connection carries one request. It uses HTTP/1.0, so the body of the response has no framing,
//! and ends with the connection.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::StatusCode;
use net::{BlockingStream, Secure, TlsError};

/// The longest body, or line of a body, that is read.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
const HEADERS_MAX: usize = 64;

/// A connection to an HTTP port. Call [`HttpClient::send`] once, and then read the body.
///
/// Every method fails if the server is silent for the timeout, and with
/// [`ErrorKind::UnexpectedEof`] if it closes the connection too early.
#[derive(Debug)]
pub struct HttpClient {
    stream: BlockingStream,
    host: SocketAddr,
    timeout: Duration,
    explain_tls: fn(TlsError, &[u8]) -> io::Error,
    input: BytesMut,
}

impl HttpClient {
    /// Connects, with TLS if `secure` is given. `timeout` applies to each later read and write.
    ///
    /// # Errors
    /// The server cannot be reached within `connect_timeout`.
    pub fn connect(
        address: SocketAddr,
        secure: Option<Secure>,
        connect_timeout: Duration,
        timeout: Duration,
    ) -> io::Result<Self> {
        let socket = TcpStream::connect_timeout(&address, connect_timeout)?;
        Ok(Self {
            stream: BlockingStream::new(socket, secure, timeout)?,
            host: SocketAddr::new(address.ip().to_canonical(), address.port()),
            timeout,
            explain_tls: |error, _| io::Error::other(error),
            input: BytesMut::new(),
        })
    }

    /// Sets the function that turns a failure of TLS and the bytes just read into an error, so that
    /// the error can name the caller's flags.
    #[must_use]
    pub fn explain_tls(self, explain_tls: fn(TlsError, &[u8]) -> io::Error) -> Self {
        Self { explain_tls, ..self }
    }

    /// Sends the request and returns the status of the response. `authorization` is the value of
    /// that header.
    ///
    /// # Errors
    /// The connection fails, or, with [`ErrorKind::InvalidData`], the response is not HTTP.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        authorization: Option<&str>,
        body: &str,
    ) -> io::Result<StatusCode> {
        let (host, length) = (self.host, body.len());
        let authorization = authorization.map(|value| format!("Authorization: {value}\r\n"));
        let authorization = authorization.unwrap_or_default();
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {host}\r\n{authorization}\
             Content-Length: {length}\r\n\r\n{body}"
        );
        self.stream.send(request.as_bytes())?;
        loop {
            if let Some((status, head_bytes)) = parse_head(&self.input)? {
                self.input.advance(head_bytes);
                return Ok(status);
            }
            self.receive_more()?;
        }
    }

    /// Waits for the next line of the body, and returns it without trailing white space.
    ///
    /// # Errors
    /// The connection fails or ends before the line does, or the line exceeds 256 MiB.
    pub fn next_line(&mut self) -> io::Result<String> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.input[searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.input.split_to(searched + end + 1);
                return Ok(String::from_utf8_lossy(&line).trim_end().to_owned());
            }
            searched = self.input.len();
            self.receive_more()?;
        }
    }

    /// Returns the rest of the body.
    ///
    /// # Errors
    /// The connection fails, or the body exceeds 256 MiB.
    pub fn into_body(mut self) -> io::Result<Bytes> {
        while self.receive()? {}
        Ok(self.input.freeze())
    }

    fn receive_more(&mut self) -> io::Result<()> {
        let closed =
            || io::Error::new(ErrorKind::UnexpectedEof, "the node has closed the connection");
        self.receive()?.then_some(()).ok_or_else(closed)
    }

    /// Reads once. Returns false at the end of the response.
    fn receive(&mut self) -> io::Result<bool> {
        if self.input.len() > BUFFERED_BYTES_MAX {
            return Err(io::Error::other("the response exceeds 256 MiB"));
        }
        self.stream.receive(&mut self.input, self.explain_tls).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => {
                io::Error::new(ErrorKind::TimedOut, format!("no response for {:?}", self.timeout))
            }
            _ => error,
        })
    }
}

/// Returns the status and the length of the head, or `None` while the head is incomplete.
fn parse_head(input: &[u8]) -> io::Result<Option<(StatusCode, usize)>> {
    let not_http = || io::Error::new(ErrorKind::InvalidData, "this is no HTTP port");
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) = head.parse(input).map_err(|_| not_http())? else {
        return Ok(None);
    };
    let status = head.code.and_then(|code| StatusCode::from_u16(code).ok());
    Ok(Some((status.ok_or_else(not_http)?, length)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpListener};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a client, and the server's end of its connection.
    fn connected(timeout: Duration) -> (HttpClient, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = HttpClient::connect(listener.local_addr().unwrap(), None, TIMEOUT, timeout);
        (client.unwrap(), listener.accept().unwrap().0)
    }

    #[test]
    fn lines_arrive_while_the_response_is_open() {
        let (mut client, mut server) = connected(TIMEOUT);
        server.write_all(b"HTTP/1.0 409 Conflict\r\nA: b\r\n\r\none\r\n\ntw").unwrap();
        assert_eq!(client.send("POST", "/a", Some("Bearer t"), "{}").unwrap(), 409);
        assert_eq!([client.next_line().unwrap(), client.next_line().unwrap()], ["one", ""]);
        server.write_all(b"o\nrest").unwrap();
        assert_eq!(client.next_line().unwrap(), "two");
        server.shutdown(Shutdown::Write).unwrap();
        assert_eq!(client.into_body().unwrap(), "rest");

        let host = server.local_addr().unwrap();
        let headers = format!("Host: {host}\r\nAuthorization: Bearer t\r\nContent-Length: 2\r\n");
        let request = io::read_to_string(server).unwrap();
        assert_eq!(request, format!("POST /a HTTP/1.0\r\n{headers}\r\n{{}}"));
    }

    #[test]
    fn another_protocol_an_early_end_and_silence_are_told_apart() {
        for (response, kind) in [
            ("-ERR unknown command\r\n", ErrorKind::InvalidData),
            ("HTTP/1.0 200 OK\r\n", ErrorKind::UnexpectedEof),
        ] {
            let (mut client, mut server) = connected(TIMEOUT);
            server.write_all(response.as_bytes()).unwrap();
            server.shutdown(Shutdown::Write).unwrap();
            assert_eq!(client.send("GET", "/", None, "").unwrap_err().kind(), kind, "{response}");
        }
        let (mut client, _server) = connected(Duration::from_millis(10));
        let error = client.send("GET", "/", None, "").unwrap_err();
        assert_eq!(error.to_string(), "no response for 10ms");
    }
}
