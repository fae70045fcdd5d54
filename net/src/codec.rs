//! The encoding of records, each of which is one Raft message of one group.
//!
//! A record is a fixed header {group, length, kind, flags} and a payload whose layout depends on
//! the kind; PROTOCOL.md has the tables. Encoding is canonical: a message has one encoding, and
//! only that one decodes.

use bytemuck::{Pod, Zeroable};
use bytes::{Buf, Bytes};
use raft_core::{
    AppendEntries, AppendEntriesReply, AppendOutcome, ConfState, Entries, Entry, EntryKind,
    GroupId, Heartbeat, HeartbeatReply, Index, InstallSnapshot, LogId, Message, PreVote,
    PreVoteReply, RequestVote, RequestVoteReply, SnapshotMeta, Term, TimeoutNow,
};

use crate::error::RecordError;

/// The size of a record header, in bytes.
pub(crate) const RECORD_HEADER_BYTES: usize = 16;
/// The size of an entry before its data, in bytes.
pub(crate) const ENTRY_HEADER_BYTES: usize = 16;
/// The size of an `AppendEntries` payload before its entries, in bytes.
pub(crate) const APPEND_FIXED_BYTES: usize = 40;

/// The kind byte of each record.
mod kind {
    pub(super) const PRE_VOTE: u8 = 1;
    pub(super) const PRE_VOTE_REPLY: u8 = 2;
    pub(super) const REQUEST_VOTE: u8 = 3;
    pub(super) const REQUEST_VOTE_REPLY: u8 = 4;
    pub(super) const APPEND_ENTRIES: u8 = 5;
    pub(super) const APPEND_ACCEPTED: u8 = 6;
    pub(super) const APPEND_REJECTED: u8 = 7;
    pub(super) const APPEND_STALE: u8 = 8;
    pub(super) const HEARTBEAT: u8 = 9;
    pub(super) const HEARTBEAT_REPLY: u8 = 10;
    pub(super) const TIMEOUT_NOW: u8 = 11;
    pub(super) const INSTALL_SNAPSHOT: u8 = 12;
}

/// The only flag: a vote is granted, or a vote request is part of a leadership transfer.
const FLAG: u8 = 1;

/// The wire layout of a record header, little-endian.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct RawRecord {
    group: u64,
    payload_bytes: u32,
    kind: u8,
    flags: u8,
    reserved: u16,
}

const _: () = assert!(size_of::<RawRecord>() == RECORD_HEADER_BYTES);

/// The wire layout of an entry header, little-endian. The index is implied: entries are consecutive
/// from the one after `prev`.
#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct RawEntry {
    term: u64,
    data_bytes: u32,
    kind: u8,
    reserved: [u8; 3],
}

const _: () = assert!(size_of::<RawEntry>() == ENTRY_HEADER_BYTES);

const fn kind_of(message: &Message) -> u8 {
    match message {
        Message::PreVote(_) => kind::PRE_VOTE,
        Message::PreVoteReply(_) => kind::PRE_VOTE_REPLY,
        Message::RequestVote(_) => kind::REQUEST_VOTE,
        Message::RequestVoteReply(_) => kind::REQUEST_VOTE_REPLY,
        Message::AppendEntries(_) => kind::APPEND_ENTRIES,
        Message::AppendEntriesReply(m) => match m.outcome {
            AppendOutcome::Accepted { .. } => kind::APPEND_ACCEPTED,
            AppendOutcome::Rejected { .. } => kind::APPEND_REJECTED,
            AppendOutcome::Stale => kind::APPEND_STALE,
        },
        Message::Heartbeat(_) => kind::HEARTBEAT,
        Message::HeartbeatReply(_) => kind::HEARTBEAT_REPLY,
        Message::TimeoutNow(_) => kind::TIMEOUT_NOW,
        Message::InstallSnapshot(_) => kind::INSTALL_SNAPSHOT,
    }
}

/// Whether a variable-length part follows the fixed part of the payload.
const fn is_open_ended(kind: u8) -> bool {
    matches!(kind, kind::APPEND_ENTRIES | kind::INSTALL_SNAPSHOT)
}

/// The size of the fixed part of a kind's payload, in bytes. It excludes the entries of
/// `AppendEntries` and the configuration of `InstallSnapshot`.
const fn payload_bytes_of(kind: u8) -> Option<usize> {
    match kind {
        kind::REQUEST_VOTE_REPLY | kind::APPEND_STALE | kind::TIMEOUT_NOW => Some(8),
        kind::PRE_VOTE_REPLY | kind::APPEND_ACCEPTED | kind::HEARTBEAT_REPLY => Some(16),
        kind::PRE_VOTE | kind::REQUEST_VOTE | kind::HEARTBEAT | kind::INSTALL_SNAPSHOT => Some(24),
        kind::APPEND_REJECTED | kind::APPEND_ENTRIES => Some(40),
        _ => None,
    }
}

/// The size of the record of `message`, header included, in bytes.
#[must_use]
#[inline]
pub fn encoded_bytes(message: &Message) -> usize {
    let fixed = payload_bytes_of(kind_of(message)).unwrap_or_default();
    let rest = match message {
        Message::AppendEntries(m) => {
            m.entries.len() * ENTRY_HEADER_BYTES + m.entries.payload_bytes()
        }
        Message::InstallSnapshot(m) => conf_bytes(&m.snapshot.conf),
        _ => 0,
    };
    RECORD_HEADER_BYTES + fixed + rest
}

/// The output size of [`ConfState::encode`]: a flag byte, four length bytes and 8 bytes per node.
fn conf_bytes(conf: &ConfState) -> usize {
    let ConfState { voters, voters_outgoing, learners, learners_next, auto_leave: _ } = conf;
    5 + 8 * (voters.len() + voters_outgoing.len() + learners.len() + learners_next.len())
}

/// Returns whether `message` can be encoded. A snapshot with an invalid configuration cannot,
/// because the decoder would reject it.
#[must_use]
#[inline]
pub fn is_encodable(message: &Message) -> bool {
    match message {
        Message::InstallSnapshot(m) => m.snapshot.conf.is_valid(),
        _ => true,
    }
}

/// Appends the record of `message` to `out`.
///
/// The entries of an `AppendEntries` must be consecutive from the one after `prev`, because their
/// indexes are not sent. The caller must limit the size (see [`encoded_bytes`]): a record larger
/// than a frame cannot be sent.
///
/// # Panics
/// If the record is 4 GiB or longer, or the message is not [encodable](is_encodable).
pub fn encode(group: GroupId, message: &Message, out: &mut Vec<u8>) {
    encode_sized(group, message, encoded_bytes(message), out);
}

/// [`encode`] for a caller that already has the [`encoded_bytes`].
#[inline(always)]
pub(crate) fn encode_sized(group: GroupId, message: &Message, bytes: usize, out: &mut Vec<u8>) {
    let payload_bytes = bytes - RECORD_HEADER_BYTES;
    assert!(payload_bytes <= u32::MAX as usize, "record length overflows u32");
    out.reserve(bytes);
    let start = out.len();
    let flag = match message {
        Message::PreVoteReply(m) => m.granted,
        Message::RequestVote(m) => m.transfer,
        Message::RequestVoteReply(m) => m.granted,
        _ => false,
    };
    out.extend_from_slice(bytemuck::bytes_of(&RawRecord {
        group: group.0.to_le(),
        payload_bytes: (payload_bytes as u32).to_le(),
        kind: kind_of(message),
        flags: if flag { FLAG } else { 0 },
        reserved: 0,
    }));
    encode_payload(message, out);
    debug_assert_eq!(out.len() - start, bytes, "encoded size differs from the computed size");
}

/// Passes the record of an acceptance, or of a single entry, to `emit` as a fixed part and data.
/// Nearly all messages of a crowded shard are these. Returns `None` for any other.
#[inline(always)]
pub(crate) fn encode_common<R>(
    group: GroupId,
    message: &Message,
    emit: impl FnOnce(&[u8], &[u8]) -> R,
) -> Option<R> {
    // Both headers end with a word that holds a length and a kind.
    let tagged = |bytes: usize, kind: u8| bytes as u64 | u64::from(kind) << 32;
    match message {
        Message::AppendEntriesReply(AppendEntriesReply {
            term,
            outcome: AppendOutcome::Accepted { matched },
        }) => {
            let fixed = [group.0, tagged(16, kind::APPEND_ACCEPTED), term.0, matched.0];
            Some(emit(bytemuck::cast_slice(&fixed.map(u64::to_le)), &[]))
        }
        Message::AppendEntries(AppendEntries { term, prev, commit, entries }) => {
            let [Entry { id, kind, data }] = &entries[..] else { return None };
            debug_assert_eq!(id.index, prev.index.next(), "entries are consecutive after prev");
            let record =
                tagged(APPEND_FIXED_BYTES + ENTRY_HEADER_BYTES + data.len(), kind::APPEND_ENTRIES);
            let entry = tagged(data.len(), *kind as u8);
            let fixed =
                [group.0, record, term.0, prev.term.0, prev.index.0, commit.0, 1, id.term.0, entry];
            Some(emit(bytemuck::cast_slice(&fixed.map(u64::to_le)), data))
        }
        _ => None,
    }
}

#[inline(always)]
fn encode_payload(message: &Message, out: &mut Vec<u8>) {
    match message {
        Message::PreVote(m) => words(out, [m.term.0, m.last.term.0, m.last.index.0]),
        Message::PreVoteReply(m) => words(out, [m.term.0, m.asked.0]),
        Message::RequestVote(m) => words(out, [m.term.0, m.last.term.0, m.last.index.0]),
        Message::RequestVoteReply(m) => words(out, [m.term.0]),
        Message::AppendEntries(m) => encode_entries(m, out),
        Message::AppendEntriesReply(m) => match m.outcome {
            AppendOutcome::Accepted { matched } => words(out, [m.term.0, matched.0]),
            AppendOutcome::Rejected { prev, hint, last } => {
                words(out, [m.term.0, prev.0, hint.term.0, hint.index.0, last.0]);
            }
            AppendOutcome::Stale => words(out, [m.term.0]),
        },
        Message::Heartbeat(m) => words(out, [m.term.0, m.commit.0, m.round]),
        Message::HeartbeatReply(m) => words(out, [m.term.0, m.round]),
        Message::TimeoutNow(m) => words(out, [m.term.0]),
        Message::InstallSnapshot(m) => {
            let SnapshotMeta { last, conf } = &*m.snapshot;
            words(out, [m.term.0, last.term.0, last.index.0]);
            out.extend_from_slice(&conf.encode());
        }
    }
}

#[inline(always)]
fn encode_entries(m: &AppendEntries, out: &mut Vec<u8>) {
    // The record is below 4 GiB, so both the count and every length fit.
    words(out, [m.term.0, m.prev.term.0, m.prev.index.0, m.commit.0, m.entries.len() as u64]);
    let mut index = m.prev.index;
    for entry in &m.entries {
        index = index.next();
        debug_assert_eq!(entry.id.index, index, "entries are consecutive after prev");
        out.extend_from_slice(bytemuck::bytes_of(&RawEntry {
            term: entry.id.term.0.to_le(),
            data_bytes: (entry.data.len() as u32).to_le(),
            kind: entry.kind as u8,
            reserved: [0; 3],
        }));
        out.extend_from_slice(&entry.data);
    }
}

#[inline(always)]
fn words<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    out.extend_from_slice(bytemuck::cast_slice(&words.map(u64::to_le)));
}

/// Decodes the record at the front of `body` and advances `body` past it.
///
/// Entry data shares the memory of `body`, so a retained entry keeps its whole frame allocated.
/// Allocates only the list of entries, at most four times the size of the record, or the lists of a
/// configuration, no larger than the record.
///
/// # Errors
/// A [`RecordError`] if the record is malformed. Discard the rest of `body`.
#[inline(always)]
pub fn decode(body: &mut Bytes) -> Result<(GroupId, Message), RecordError> {
    let front = body.get(..RECORD_HEADER_BYTES).ok_or(RecordError::Truncated)?;
    let raw: RawRecord = bytemuck::pod_read_unaligned(front);
    let (kind, flags) = (raw.kind, raw.flags);
    let payload_bytes = u32::from_le(raw.payload_bytes) as usize;
    if payload_bytes > body.len() - RECORD_HEADER_BYTES {
        return Err(RecordError::Truncated);
    }
    let group = GroupId(u64::from_le(raw.group));
    let end = RECORD_HEADER_BYTES + payload_bytes;
    // The two common kinds need none of the tables below.
    let message = match (kind, payload_bytes, flags, raw.reserved) {
        (kind::APPEND_ENTRIES, _, 0, 0) => Message::AppendEntries(decode_entries(body, end)?),
        (kind::APPEND_ACCEPTED, 16, 0, 0) => {
            decode_words(kind::APPEND_ACCEPTED, false, &mut &body[RECORD_HEADER_BYTES..][..16])?
        }
        _ => decode_other(raw, &body[RECORD_HEADER_BYTES..end])?,
    };
    body.advance(end);
    Ok((group, message))
}

/// Decodes a record other than a well-formed `AppendEntries`.
#[inline(always)]
fn decode_other(raw: RawRecord, mut payload: &[u8]) -> Result<Message, RecordError> {
    let (kind, flags, payload_bytes) = (raw.kind, raw.flags, payload.len());
    let fixed = payload_bytes_of(kind).ok_or(RecordError::UnknownKind { kind })?;
    if payload_bytes < fixed || (payload_bytes > fixed && !is_open_ended(kind)) {
        return Err(RecordError::Length { kind });
    }
    let flaggable =
        matches!(kind, kind::PRE_VOTE_REPLY | kind::REQUEST_VOTE | kind::REQUEST_VOTE_REPLY);
    if raw.reserved != 0 || flags > FLAG || (flags == FLAG && !flaggable) {
        return Err(RecordError::UnknownValue { kind });
    }
    decode_words(kind, flags == FLAG, &mut payload)
}

/// Decodes the payload of any kind but `AppendEntries`. `words` must hold the fixed part.
#[inline(always)]
fn decode_words(kind: u8, flag: bool, words: &mut &[u8]) -> Result<Message, RecordError> {
    let term = Term(words.get_u64_le());
    Ok(match kind {
        kind::PRE_VOTE => Message::PreVote(PreVote { term, last: log_id(words) }),
        kind::PRE_VOTE_REPLY => {
            let asked = Term(words.get_u64_le());
            Message::PreVoteReply(PreVoteReply { term, asked, granted: flag })
        }
        kind::REQUEST_VOTE => {
            Message::RequestVote(RequestVote { term, last: log_id(words), transfer: flag })
        }
        kind::REQUEST_VOTE_REPLY => {
            Message::RequestVoteReply(RequestVoteReply { term, granted: flag })
        }
        kind::APPEND_ACCEPTED => {
            let outcome = AppendOutcome::Accepted { matched: Index(words.get_u64_le()) };
            Message::AppendEntriesReply(AppendEntriesReply { term, outcome })
        }
        kind::APPEND_REJECTED => {
            let prev = Index(words.get_u64_le());
            let hint = log_id(words);
            let outcome = AppendOutcome::Rejected { prev, hint, last: Index(words.get_u64_le()) };
            Message::AppendEntriesReply(AppendEntriesReply { term, outcome })
        }
        kind::APPEND_STALE => {
            Message::AppendEntriesReply(AppendEntriesReply { term, outcome: AppendOutcome::Stale })
        }
        kind::HEARTBEAT => {
            let commit = Index(words.get_u64_le());
            Message::Heartbeat(Heartbeat { term, commit, round: words.get_u64_le() })
        }
        kind::HEARTBEAT_REPLY => {
            Message::HeartbeatReply(HeartbeatReply { term, round: words.get_u64_le() })
        }
        kind::TIMEOUT_NOW => Message::TimeoutNow(TimeoutNow { term }),
        kind::INSTALL_SNAPSHOT => {
            let last = log_id(words);
            let conf = ConfState::decode(words).ok_or(RecordError::Configuration)?;
            let snapshot = Box::new(SnapshotMeta { last, conf });
            Message::InstallSnapshot(InstallSnapshot { term, snapshot })
        }
        kind => return Err(RecordError::UnknownKind { kind }),
    })
}

fn log_id(words: &mut &[u8]) -> LogId {
    LogId::new(Term(words.get_u64_le()), Index(words.get_u64_le()))
}

/// Decodes the `AppendEntries` record in the first `end` bytes of `body`.
#[inline(always)]
fn decode_entries(body: &Bytes, end: usize) -> Result<AppendEntries, RecordError> {
    let wrong_length = RecordError::Length { kind: kind::APPEND_ENTRIES };
    let payload = &body[RECORD_HEADER_BYTES..end];
    let (fixed, mut rest) =
        payload.split_first_chunk::<APPEND_FIXED_BYTES>().ok_or(wrong_length)?;
    let [term, prev_term, prev_index, commit, count] =
        bytemuck::pod_read_unaligned::<[u64; 5]>(fixed).map(u64::from_le);
    // Every entry has a header, so the payload length bounds the count and the allocation.
    if count > (rest.len() / ENTRY_HEADER_BYTES) as u64 {
        return Err(wrong_length);
    }
    if prev_index.checked_add(count).is_none() {
        return Err(RecordError::IndexOverflow);
    }
    let entries = if count == 1 {
        Entries::single(decode_entry(body, &mut rest, Index(prev_index + 1))?)
    } else {
        let mut entries = Vec::with_capacity(count as usize);
        for before in prev_index..prev_index + count {
            entries.push(decode_entry(body, &mut rest, Index(before + 1))?);
        }
        entries.into()
    };
    if !rest.is_empty() {
        return Err(wrong_length);
    }
    let prev = LogId::new(Term(prev_term), Index(prev_index));
    Ok(AppendEntries { term: Term(term), prev, commit: Index(commit), entries })
}

/// Decodes the entry at the front of `rest`, which is a part of `body`, and advances `rest`.
#[inline(always)]
fn decode_entry(body: &Bytes, rest: &mut &[u8], index: Index) -> Result<Entry, RecordError> {
    let kind = kind::APPEND_ENTRIES;
    let wrong_length = RecordError::Length { kind };
    let (front, after) = rest.split_first_chunk::<ENTRY_HEADER_BYTES>().ok_or(wrong_length)?;
    let raw: RawEntry = bytemuck::cast(*front);
    let data;
    (data, *rest) =
        after.split_at_checked(u32::from_le(raw.data_bytes) as usize).ok_or(wrong_length)?;
    let entry_kind = EntryKind::from_u8(raw.kind).filter(|_| raw.reserved == [0; 3]);
    Ok(Entry {
        id: LogId::new(Term(u64::from_le(raw.term)), index),
        kind: entry_kind.ok_or(RecordError::UnknownValue { kind })?,
        data: body.slice_ref(data),
    })
}

#[cfg(test)]
pub(crate) mod tests;
