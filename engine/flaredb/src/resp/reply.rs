//! The client side of RESP, used by the command-line tools and tests.

use super::{ReadError, Reader, Token};

/// Replies nested deeper than this are refused.
const DEPTH_MAX: usize = 8;

/// A parsed RESP2 or RESP3 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string such as `OK`.
    Status(Vec<u8>),
    /// An error.
    Error(Vec<u8>),
    /// An integer.
    Integer(i64),
    /// A byte string, verbatim text included.
    Bulk(Vec<u8>),
    /// The null reply.
    Nil,
    /// An array or a set.
    Array(Vec<Reply>),
    /// A map.
    Map(Vec<(Reply, Reply)>),
}

/// A malformed reply. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed RESP reply from the server")]
pub struct BadReply;

impl Reply {
    /// Parses the reply at the start of `input` and returns it with its length, or `None` if it is
    /// incomplete.
    ///
    /// # Errors
    /// The input is not valid RESP or is nested too deeply.
    pub fn parse(input: &[u8]) -> Result<Option<(Self, usize)>, BadReply> {
        let mut reader = Reader::new(input);
        match parse(&mut reader, 0) {
            Ok(reply) => Ok(Some((reply, input.len() - reader.rest().len()))),
            Err(ReadError::Incomplete) => Ok(None),
            Err(ReadError::Malformed) => Err(BadReply),
        }
    }

    /// Returns the contents of a simple string or bulk string.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Status(bytes) | Self::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }
}

fn parse(reader: &mut Reader<'_>, depth: usize) -> Result<Reply, ReadError> {
    let token = reader.read()?;
    let mut element = || parse(reader, depth + 1);
    Ok(match token {
        Token::Status(text) => Reply::Status(text.to_vec()),
        Token::Error(text) => Reply::Error(text.to_vec()),
        Token::Integer(value) => Reply::Integer(value),
        Token::Bulk(bytes) => Reply::Bulk(bytes.to_vec()),
        Token::Verbatim(text) => Reply::Bulk(text.get(4..).unwrap_or(text).to_vec()),
        Token::Null | Token::NullBulk => Reply::Nil,
        Token::Double(_) | Token::BigNumber(_) | Token::Boolean(_) => {
            return Err(ReadError::Malformed);
        }
        _ if depth >= DEPTH_MAX => return Err(ReadError::Malformed),
        Token::NullArray => Reply::Nil,
        Token::Array(count) | Token::Set(count) => {
            Reply::Array((0..count).map(|_| element()).collect::<Result<_, _>>()?)
        }
        Token::Map(count) => {
            Reply::Map((0..count).map(|_| Ok((element()?, element()?))).collect::<Result<_, _>>()?)
        }
    })
}

/// Appends a command, encoded as an array of bulk strings.
pub fn put_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    let mut writer = super::Writer::new(out, super::Version::Two);
    writer.array(args.len());
    for arg in args {
        writer.bulk(arg);
    }
}
