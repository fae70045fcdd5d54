//! A connection whose replies keep every distinction of RESP2 and RESP3.

use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use flaredb::resp::reply::put_command;

/// A reply, with the byte that gives its type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// Any reply without elements. The nulls of RESP2 have the type `_` and their line as text.
    Scalar(u8, Vec<u8>),
    Aggregate(u8, Vec<Value>),
}

impl Value {
    /// Returns the text of a scalar; empty for an aggregate.
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Scalar(_, bytes) => bytes,
            Self::Aggregate(..) => &[],
        }
    }

    /// Returns the elements of an aggregate; empty for a scalar.
    pub(super) fn items(&self) -> &[Value] {
        match self {
            Self::Scalar(..) => &[],
            Self::Aggregate(_, items) => items,
        }
    }

    /// Returns all scalars in order, at any depth.
    pub(super) fn scalars(&self) -> Vec<&Value> {
        match self {
            Self::Scalar(..) => vec![self],
            Self::Aggregate(_, items) => items.iter().flat_map(Self::scalars).collect(),
        }
    }

    pub(super) fn kind(&self) -> u8 {
        let (Self::Scalar(kind, _) | Self::Aggregate(kind, _)) = self;
        *kind
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(kind, bytes) => write!(f, "{}{}", char::from(*kind), bytes.escape_ascii()),
            Self::Aggregate(kind, items) => {
                write!(f, "{}{}{items:?}", char::from(*kind), items.len())
            }
        }
    }
}

pub(super) struct Wire(BufReader<TcpStream>);

impl Wire {
    pub(super) fn open(address: SocketAddr) -> Self {
        let stream = test_support::connect(address);
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    /// Sends commands as one pipeline and returns their replies.
    pub(super) fn pipeline(&mut self, commands: &[Vec<&[u8]>]) -> Vec<Value> {
        let mut bytes = Vec::new();
        commands.iter().for_each(|words| put_command(&mut bytes, words));
        self.0.get_mut().write_all(&bytes).unwrap();
        let sent = || bytes[..bytes.len().min(1000)].escape_ascii();
        let read = |_| self.read().unwrap_or_else(|| panic!("no valid reply to {}", sent()));
        commands.iter().map(read).collect()
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> Value {
        self.pipeline(&[words.to_vec()]).remove(0)
    }

    /// Returns the next message of a subscription, unless none arrives in time.
    pub(super) fn message(&mut self) -> Option<Value> {
        self.read()
    }

    fn read(&mut self) -> Option<Value> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).ok()?;
        let line = line.strip_suffix(b"\r\n")?;
        let (&kind, text) = line.split_first()?;
        let length = || std::str::from_utf8(text).ok()?.parse::<usize>().ok();
        Some(match kind {
            b'$' | b'*' if text == b"-1" => Value::Scalar(b'_', line.to_vec()),
            b'$' | b'=' => {
                let mut bytes = vec![0; length()? + 2];
                self.0.read_exact(&mut bytes).ok()?;
                Value::Scalar(kind, bytes.strip_suffix(b"\r\n")?.to_vec())
            }
            b'*' | b'~' | b'%' | b'>' => {
                let count = if kind == b'%' { 2 * length()? } else { length()? };
                Value::Aggregate(kind, (0..count).map(|_| self.read()).collect::<Option<_>>()?)
            }
            _ => Value::Scalar(kind, text.to_vec()),
        })
    }
}
