//! A blocking client of the example's line protocol.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use test_support::settings::scaled;
use test_support::wait::TIMEOUT;

/// The keys and values of a reply.
pub(super) type Pairs = Vec<(String, Vec<u8>)>;

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn open(address: SocketAddr) -> Self {
        let stream = test_support::connect(address);
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT * scaled(1))).unwrap();
        Self(BufReader::with_capacity(256 << 10, stream))
    }

    /// Returns the text after `ok`. An error is any other line, or starts with `disconnected`.
    pub(super) fn call(&mut self, request: impl AsRef<[u8]>) -> Result<Vec<u8>, String> {
        let line =
            self.exchange(request.as_ref()).map_err(|error| format!("disconnected: {error}"))?;
        match &line[..] {
            b"ok" => Ok(Vec::new()),
            [b'o', b'k', b' ', rest @ ..] => Ok(rest.to_vec()),
            _ => Err(String::from_utf8_lossy(&line).into_owned()),
        }
    }

    /// Sends a data command.
    pub(super) fn pairs(&mut self, request: impl AsRef<[u8]>) -> Result<Pairs, String> {
        let reply = self.call(request)?;
        let mut words = BufRead::split(&reply[..], b' ').map(Result::unwrap);
        let mut pairs = Vec::new();
        while let Some(key) = words.next() {
            pairs.push((String::from_utf8(key).unwrap(), words.next().unwrap()));
        }
        Ok(pairs)
    }

    fn exchange(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.0.get_ref().write_all(&[request, b"\n"].concat())?;
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        match line.pop() {
            Some(b'\n') => Ok(line),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
