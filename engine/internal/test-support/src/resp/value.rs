//! The RESP parser.

use std::fmt;
use std::io::{self, BufRead, ErrorKind};

/// A RESP2 or RESP3 reply with its type byte. Two values are equal only if their encodings are.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// Any reply without elements. The nulls of RESP2 have the type `_` and their line as text.
    Scalar(u8, Vec<u8>),
    /// An array, a set, a push message, or a map with alternating keys and values.
    Aggregate(u8, Vec<Value>),
}

impl Value {
    /// Reads one reply. Fails if it is incomplete or malformed.
    pub fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        if input.read_until(b'\n', &mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let malformed = || io::Error::other(format!("malformed reply {}", line.escape_ascii()));
        let &[kind, ref text @ .., b'\r', b'\n'] = &line[..] else { return Err(malformed()) };
        let length = || parse_length(text).ok_or_else(malformed);
        Ok(match kind {
            b'$' | b'*' if matches!(text, b"-1") => Self::Scalar(b'_', line[..3].to_vec()),
            b'$' | b'=' => {
                let length = length()?;
                let mut bytes = vec![0; length + 2];
                input.read_exact(&mut bytes)?;
                let [.., b'\r', b'\n'] = bytes.as_slice() else { return Err(malformed()) };
                bytes.truncate(length);
                Self::Scalar(kind, bytes)
            }
            b'*' | b'~' | b'%' | b'>' => {
                let count = if kind == b'%' { 2 * length()? } else { length()? };
                let mut items = Vec::new();
                for _ in 0..count {
                    items.push(Self::read(input)?);
                }
                Self::Aggregate(kind, items)
            }
            _ => Self::Scalar(kind, text.to_vec()),
        })
    }

    /// Returns the text of a scalar; empty for an aggregate.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Scalar(_, bytes) => bytes,
            Self::Aggregate(..) => &[],
        }
    }

    /// Returns the elements of an aggregate; empty for a scalar.
    pub fn items(&self) -> &[Value] {
        match self {
            Self::Scalar(..) => &[],
            Self::Aggregate(_, items) => items,
        }
    }

    /// Returns all scalars in order, at any depth.
    pub fn scalars(&self) -> Vec<&Value> {
        match self {
            Self::Scalar(..) => vec![self],
            Self::Aggregate(_, items) => items.iter().flat_map(Self::scalars).collect(),
        }
    }

    /// Returns the type byte.
    pub fn kind(&self) -> u8 {
        let (Self::Scalar(kind, _) | Self::Aggregate(kind, _)) = self;
        *kind
    }
}

/// Parses a decimal number that has no sign and no leading zero.
fn parse_length(text: &[u8]) -> Option<usize> {
    match text {
        [digit @ b'0'..=b'9'] => Some(usize::from(digit - b'0')),
        [b'1'..=b'9', ..] => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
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

/// Compares a scalar with its type byte and text, such as `+OK`, `:1` or `$value`.
impl PartialEq<&str> for Value {
    fn eq(&self, other: &&str) -> bool {
        let expected = other.as_bytes().split_first();
        matches!(self, Self::Scalar(kind, text) if expected == Some((kind, text)))
    }
}
