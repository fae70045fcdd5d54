//! Parses stream IDs in command arguments.

use crate::kv::partition::types::{Error, Result};
use crate::rdb::StreamId;

const INVALID: Error = Error::new("ERR Invalid stream ID specified as stream command argument");
const TOO_SMALL: Error =
    Error::new("ERR The ID specified in XADD is equal or smaller than the target stream top item");
const EXHAUSTED: Error =
    Error::new("ERR The stream has exhausted the last possible ID, unable to add more items");

/// Redis rejects a longer ID, whatever it holds.
const TEXT_BYTES_MAX: usize = 127;

/// Like `strtoull`, accepts leading spaces, a plus sign and leading zeros.
fn number(text: &str) -> Result<u64> {
    text.trim_ascii_start().parse().map_err(|_| INVALID)
}

/// Returns the time part, and the text of the sequence number if there is one.
fn split(text: &[u8]) -> Result<(u64, Option<&str>)> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    let mut parts = text.ok_or(INVALID)?.splitn(2, '-');
    Ok((number(parts.next().unwrap_or_default())?, parts.next()))
}

fn parse_or(text: &[u8], default_sequence: u64) -> Result<StreamId> {
    let (ms, sequence) = split(text)?;
    Ok(StreamId::new(ms, sequence.map_or(Ok(default_sequence), number)?))
}

/// Parses `ms-sequence`, or `ms` as `ms-0`.
pub(super) fn parse(text: &[u8]) -> Result<StreamId> {
    parse_or(text, 0)
}

pub(super) fn parse_all(words: &[&[u8]]) -> Result<Vec<StreamId>> {
    words.iter().map(|word| parse(word)).collect()
}

/// Parses the start of a range, and returns the lowest ID that it includes.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, 0) };
    parse_or(excluded, 0)?.next().ok_or(Error::new("ERR invalid start ID for the interval"))
}

/// Parses the end of a range, and returns the highest ID that it includes.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, u64::MAX) };
    let previous = parse_or(excluded, u64::MAX)?.previous();
    previous.ok_or(Error::new("ERR invalid end ID for the interval"))
}

/// Also accepts `-` and `+`.
pub(super) fn parse_bound(text: &[u8], default_sequence: u64) -> Result<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_or(text, default_sequence),
    }
}

/// The ID argument of XADD.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Automatic,
    /// `ms-*`
    At(u64),
    Exact(StreamId),
}

impl NewId {
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        if text == b"*" {
            return Ok(Self::Automatic);
        }
        match split(text)? {
            (ms, Some("*")) => Ok(Self::At(ms)),
            _ => parse(text).map(Self::Exact),
        }
    }

    /// Returns the ID of the entry that follows `last`. It is higher even if the clock is behind.
    pub(super) fn resolve(self, last: StreamId, now_ms: u64) -> Result<StreamId> {
        let next = last.next().ok_or(EXHAUSTED)?;
        match self {
            Self::Automatic => Ok(next.max(StreamId::new(now_ms, 0))),
            Self::At(ms) if ms >= next.ms() => Ok(next.max(StreamId::new(ms, 0))),
            Self::Exact(id) if id >= next => Ok(id),
            Self::At(_) | Self::Exact(_) => Err(TOO_SMALL),
        }
    }
}
