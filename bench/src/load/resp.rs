//! Minimal RESP (Redis protocol) client.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::str::FromStr;
use std::time::Duration;

use super::socket::{connect, receive};
use crate::error::{BenchError, Context};

/// The maximum nesting depth of a reply.
const DEPTH_MAX: usize = 8;
/// The timeout of [`call`].
const TIMEOUT: Duration = Duration::from_secs(2);

/// A reply of a Redis server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// `+` or `$`.
    Text(Vec<u8>),
    /// `-`.
    Error(String),
    /// `:`.
    Integer(i64),
    /// `*`.
    List(Vec<Reply>),
    /// A null of any kind.
    Nil,
}

impl Reply {
    /// Returns the text of an error reply, or of the first error in an array.
    pub(super) fn into_error(self) -> Option<String> {
        match self {
            Self::Error(text) => Some(text),
            Self::List(items) => items.into_iter().find_map(Self::into_error),
            _ => None,
        }
    }

    /// The reply as text, if it is one.
    pub(crate) fn text(&self) -> Option<String> {
        match self {
            Self::Text(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
            _ => None,
        }
    }
}

/// Appends a command.
pub(crate) fn command(words: &[&[u8]], out: &mut Vec<u8>) {
    header(b'*', words.len(), out);
    for word in words {
        header(b'$', word.len(), out);
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

pub(super) fn header(kind: u8, number: usize, out: &mut Vec<u8>) {
    out.push(kind);
    // Fits any usize. `format!` would dominate the load generator's CPU time.
    let mut digits = [0u8; 20];
    let mut at = digits.len();
    let mut rest = number;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
    out.extend_from_slice(b"\r\n");
}

pub(super) fn line_end(input: &[u8]) -> Option<usize> {
    input.windows(2).position(|pair| pair == b"\r\n")
}

fn number(digits: &[u8]) -> Result<usize, BenchError> {
    let text = String::from_utf8_lossy(digits);
    text.parse().map_err(|_| BenchError::Reply(format!("invalid RESP length {text}")))
}

/// Returns the first reply and its length, or `None` if it is incomplete.
pub(crate) fn parse(input: &[u8], depth: usize) -> Result<Option<(Reply, usize)>, BenchError> {
    let Some(end) = line_end(input) else {
        return Ok(None);
    };
    let (kind, rest) = (input[0], &input[1..end]);
    let text = || String::from_utf8_lossy(rest).into_owned();
    let after = end + 2;
    let reply = match kind {
        b'+' => Reply::Text(rest.to_vec()),
        b'-' => Reply::Error(text()),
        b':' => Reply::Integer(
            text().parse().map_err(|_| BenchError::Reply(format!("invalid integer {}", text())))?,
        ),
        b'_' => Reply::Nil,
        b'$' | b'*' if rest == b"-1" => Reply::Nil,
        b'$' => {
            let length = number(rest)?;
            let Some(bytes) = input.get(after..after + length + 2) else {
                return Ok(None);
            };
            let bytes = bytes[..length].to_vec();
            return Ok(Some((Reply::Text(bytes), after + length + 2)));
        }
        b'*' if depth < DEPTH_MAX => return parse_list(input, after, number(rest)?, depth),
        _ => return Err(BenchError::Reply(text())),
    };
    Ok(Some((reply, after)))
}

fn parse_list(
    input: &[u8],
    mut at: usize,
    length: usize,
    depth: usize,
) -> Result<Option<(Reply, usize)>, BenchError> {
    let mut items = Vec::new();
    for _ in 0..length {
        let Some((item, used)) = parse(&input[at..], depth + 1)? else {
            return Ok(None);
        };
        items.push(item);
        at += used;
    }
    Ok(Some((Reply::List(items), at)))
}

/// Runs [`Connection::call`] on a new connection.
pub(crate) fn call(address: SocketAddr, line: &str) -> Result<Reply, BenchError> {
    Connection::open(address, TIMEOUT)?.call(line)
}

/// A blocking RESP connection.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    output: Vec<u8>,
    input: Vec<u8>,
}

impl Connection {
    /// Connects. The timeout also applies to each reply.
    pub(crate) fn open(address: SocketAddr, timeout: Duration) -> Result<Self, BenchError> {
        Ok(Self { stream: connect(address, timeout)?, output: Vec::new(), input: Vec::new() })
    }

    /// Sends a command and returns its reply. After an `Err`, the connection is unusable.
    pub(crate) fn request(&mut self, words: &[&[u8]]) -> Result<Reply, BenchError> {
        self.output.clear();
        command(words, &mut self.output);
        self.stream.write_all(&self.output).context("sending a command")?;
        self.read_reply()
    }

    /// Sends a command whose arguments are separated by spaces. An error reply is an error.
    pub(crate) fn call(&mut self, line: &str) -> Result<Reply, BenchError> {
        match self.request(&Vec::from_iter(line.split(' ').map(str::as_bytes)))? {
            Reply::Error(text) => Err(BenchError::Reply(format!("{line}: {text}"))),
            reply => Ok(reply),
        }
    }

    /// Like [`Connection::call`], for a command that replies with a number or with JSON.
    pub(crate) fn query<T: FromStr>(&mut self, line: &str) -> Result<T, BenchError> {
        let text = match self.call(line)? {
            Reply::Integer(number) => number.to_string(),
            reply => reply.text().unwrap_or_else(|| format!("{reply:?}")),
        };
        text.trim().parse().map_err(|_| BenchError::Reply(format!("{line}: {text}")))
    }

    /// Sends encoded commands at once, and returns `count` replies.
    pub(crate) fn pipeline(
        &mut self,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Reply>, BenchError> {
        self.stream.write_all(commands).context("sending commands")?;
        (0..count).map(|_| self.read_reply()).collect()
    }

    fn read_reply(&mut self) -> Result<Reply, BenchError> {
        loop {
            if let Some((reply, used)) = parse(&self.input, 0)? {
                self.input.drain(..used);
                return Ok(reply);
            }
            receive(&mut self.stream, &mut self.input)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_replies_are_parsed_whole_or_not_at_all() {
        let input = b"*2\r\n*2\r\n:0\r\n$2\r\nab\r\n-ERR no\r\n";
        let list = Reply::List(vec![
            Reply::List(vec![Reply::Integer(0), Reply::Text(b"ab".to_vec())]),
            Reply::Error("ERR no".to_owned()),
        ]);
        assert_eq!(parse(input, 0).unwrap(), Some((list, input.len())));
        for cut in 0..input.len() {
            assert_eq!(parse(&input[..cut], 0).unwrap(), None);
        }
    }
}
