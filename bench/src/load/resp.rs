//! Minimal RESP (Redis protocol) client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::error::{BenchError, Tried};

/// Replies nested deeper than this are not looked at.
const DEPTH_MAX: usize = 8;
/// How long a single question may stay without an answer.
const PATIENCE: Duration = Duration::from_secs(2);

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
    // Room for the digits of any usize; the load would otherwise spend its time in `format!`.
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
    text.parse().map_err(|_| BenchError::Answer(format!("invalid RESP length {text}")))
}

/// The reply at the front and its length.
pub(super) fn parse(input: &[u8], depth: usize) -> Result<Option<(Reply, usize)>, BenchError> {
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
            text()
                .parse()
                .map_err(|_| BenchError::Answer(format!("invalid integer {}", text())))?,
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
        _ => return Err(BenchError::Answer(text())),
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

/// Asks one question over a connection of its own.
pub(crate) fn ask(address: SocketAddr, words: &[&[u8]]) -> Result<Reply, BenchError> {
    Conversation::open(address, PATIENCE)?.ask(words)
}

/// A connection on which every question waits for its answer.
#[derive(Debug)]
pub(crate) struct Conversation {
    stream: TcpStream,
    output: Vec<u8>,
    input: Vec<u8>,
}

impl Conversation {
    /// Connects; an answer may take as long as this.
    pub(crate) fn open(address: SocketAddr, patience: Duration) -> Result<Self, BenchError> {
        let stream = TcpStream::connect_timeout(&address, patience)
            .tried(format!("connecting to {address}"))?;
        stream.set_nodelay(true).tried("setting TCP_NODELAY")?;
        stream.set_read_timeout(Some(patience)).tried("setting the read timeout")?;
        Ok(Self { stream, output: Vec::new(), input: Vec::new() })
    }

    /// Asks and waits for the answer; after an error the connection is of no use any more.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, BenchError> {
        self.output.clear();
        command(words, &mut self.output);
        self.stream.write_all(&self.output).tried("sending a command")?;
        self.answer()
    }

    /// Asks many questions at once, each already framed, and waits for so many answers.
    pub(crate) fn ask_all(&mut self, asked: &[u8], count: usize) -> Result<Vec<Reply>, BenchError> {
        self.stream.write_all(asked).tried("sending commands")?;
        (0..count).map(|_| self.answer()).collect()
    }

    fn answer(&mut self) -> Result<Reply, BenchError> {
        loop {
            if let Some((reply, used)) = parse(&self.input, 0)? {
                self.input.drain(..used);
                return Ok(reply);
            }
            // An incomplete reply is parsed again after each read, so reads grow with it.
            let filled = self.input.len();
            self.input.resize(filled + filled.max(16 << 10), 0);
            let read = self.stream.read(&mut self.input[filled..]).tried("waiting for a reply")?;
            self.input.truncate(filled + read);
            if read == 0 {
                return Err(BenchError::Answer("the connection was closed".to_owned()));
            }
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
