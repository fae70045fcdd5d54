//! Derives collection commands from others, for blocking and for keys in several slots.

use bytes::Bytes;

use super::{Collection, CommandId, Operation, stream};
use crate::kv::Answer;
use crate::resp::{Reader, Token};
use crate::spec::BLOCKING;

impl<'a> Operation<'a> {
    /// Decodes an entry or a query.
    pub(crate) fn of_request(data: &'a [u8]) -> Option<Self> {
        Self::of_entry(data).or_else(|| Self::of_query(data)).map(|(_, operation)| operation)
    }

    /// Encodes the command with this name, without a timestamp. It replies in RESP2.
    pub(crate) fn encode_named(name: &str, args: &[&[u8]]) -> Bytes {
        let id = CommandId::named(name).unwrap_or_else(|| unreachable!("{name} is a command"));
        Self::encode(id, false, || 0, 0, args.iter().copied())
    }

    /// Encodes this command with other words. The first is its name.
    pub(crate) fn with_words(&self, stamp: u64, words: &[&[u8]]) -> Bytes {
        let args = words.iter().skip(1).copied();
        Self::encode(self.id(), self.is_resp3(), || self.args().seed(), stamp, args)
    }

    /// The positions of the keys among the words.
    pub(crate) fn key_positions(&self) -> Vec<usize> {
        let args = self.args();
        self.command().keys.positions(args.len(), &|at| args.at(at)).collect()
    }

    /// Whether `reply` makes the client wait. A session does not cache it, because the connection
    /// submits the same write again.
    pub(in crate::kv) fn blocks_on(&self, reply: &[u8]) -> bool {
        self.command().has(BLOCKING) && is_null(reply)
    }
}

impl Collection<'_> {
    /// The argument that replaces `$` for this stream.
    pub(in crate::kv) fn last_stream_id(self) -> String {
        stream::last_id(self).to_string()
    }
}

/// Whether the reply of a collection command is null, in either protocol version.
pub(in crate::kv) fn is_null(reply: &[u8]) -> bool {
    matches!(first_token(reply), Some((Token::Null | Token::NullBulk | Token::NullArray, [])))
}

/// The first token of the reply of a collection command, and the bytes after it.
pub(in crate::kv) fn first_token(reply: &[u8]) -> Option<(Token<'_>, &[u8])> {
    let Answer::Written(resp) = Answer::decode(reply)? else { return None };
    let mut reader = Reader::new(resp);
    Some((reader.read().ok()?, reader.rest()))
}
