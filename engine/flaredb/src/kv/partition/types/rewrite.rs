//! Derives collection commands from others, for blocking and for keys in several slots.

use bytes::Bytes;

use super::args::Context;
use super::{Collection, CommandId, EventRule, Operation, stream};
use crate::kv::format::Answer;
use crate::resp::{Reader, Token};
use crate::spec::{BLOCKING, Keys, stream_options};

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
        Self::encode_in(Context { stamp, ..self.context() }, self.id(), self.is_resp3(), args)
    }

    /// Encodes the form of [`ExactForm::WithTime`](super::ExactForm).
    pub(in crate::kv) fn with_time(&self, unix_ms: u64) -> Bytes {
        let (context, args) = (Context { parameter: unix_ms, ..self.context() }, self.args());
        Self::encode_in(context, self.id(), self.is_resp3(), args.from(1).iter().copied())
    }

    /// The group that an XREADGROUP names.
    pub(in crate::kv) fn group_name(&self) -> Option<&'a [u8]> {
        self.stream_option("group").map(|at| self.args().at(at))
    }

    /// The group in which a command may create or remove a consumer.
    pub(in crate::kv) fn consumer_group(&self) -> Option<&'a [u8]> {
        match self.command().events {
            EventRule::ManageGroup => Some(self.args().at(3)),
            EventRule::CreateConsumer => self.group_name().or_else(|| Some(self.args().at(2))),
            _ => None,
        }
    }

    /// Encodes a query that fails exactly if XREADGROUP fails because of this key, group or ID.
    pub(in crate::kv) fn delivery_probe(key: &[u8], group: &[u8], id: &[u8]) -> Bytes {
        let start: &[u8] = if stream::parse_delivery_id(id).is_ok() { b"-" } else { b"invalid" };
        Self::encode_named("xpending", &[key, group, start, b"+", b"0"])
    }

    /// The positions of the keys among the words.
    pub(crate) fn key_positions(&self) -> Vec<usize> {
        let args = self.args();
        self.command().keys.positions(args.len(), &|at| args.at(at)).collect()
    }

    /// Whether `reply` makes the client wait. A session does not cache it, because the connection
    /// submits the same write again.
    pub(in crate::kv) fn blocks_on(&self, reply: &[u8]) -> bool {
        self.command().has(BLOCKING)
            && is_null(reply)
            && (self.command().keys != Keys::Streams { has_group: true }
                || self.stream_option("block").is_some())
    }

    /// The position of the value of the last option with this name, in XREAD or XREADGROUP.
    pub(in crate::kv) fn stream_option(&self, name: &str) -> Option<usize> {
        let (Keys::Streams { has_group }, args) = (self.command().keys, self.args()) else {
            return None;
        };
        let options = stream_options(has_group, args.len(), &|at| args.at(at));
        options.into_iter().rfind(|at| args.is(*at, name)).map(|at| at + 1)
    }
}

impl Collection<'_> {
    /// The argument that replaces `$` for this stream.
    pub(in crate::kv) fn last_stream_id(self) -> String {
        stream::last_id(self).to_string()
    }

    /// The entries of a stream, and the consumers of one of its groups.
    pub(in crate::kv) fn stream_counts(self, group: Option<&[u8]>) -> Option<(u64, u64)> {
        (self.kind() == super::Kind::Stream).then(|| stream::counts(self, group))
    }

    /// The entries that a consumer group of this stream has yet to deliver, if it exists.
    pub(in crate::kv) fn undelivered(self, group: &[u8]) -> Option<u64> {
        stream::undelivered(self, group)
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
