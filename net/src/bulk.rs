//! Bulk frames: snapshot chunks, their replies and control messages.
//!
//! Each has its own frame on the peer connection. The receiver replies to each chunk once it has
//! stored it.

use bytes::{Buf, Bytes};
use raft_core::{ConfState, GroupId, Index, LogId, SnapshotMeta, Term};

use crate::error::RecordError;
use crate::frame::{self, FRAME_HEADER_BYTES, FrameKind};

/// Handshake feature bit: this node accepts control messages. Every node sets it.
pub const FEATURE_NOTES: u32 = 4;
/// The first byte of a [`Bulk::Note`] whose other bytes continue the forwarding stream.
pub const FORWARDING_TAG: u8 = 0x80;
/// Handshake feature bit: this node accepts an embedder's node messages.
pub const FEATURE_NODE_MESSAGES: u32 = 1 << 5;
/// The first byte of a [`Bulk::Note`] whose other bytes continue the stream of node messages.
pub const NODE_MESSAGES_TAG: u8 = 0x81;
/// The maximum size of a control message, in bytes.
pub const NOTE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a snapshot chunk's data, in bytes.
pub const PIECE_BYTES_MAX: usize = 256 << 10;

/// The words of a chunk before its configuration and data.
const PIECE_WORDS: usize = 9;
/// The words of a chunk reply.
const ANSWER_WORDS: usize = 5;

/// The message type, in the first word of the body.
pub(crate) mod tag {
    pub(super) const PIECE: u64 = 1;
    pub(super) const ANSWER: u64 = 2;
    pub(super) const NOTE: u64 = 3;
    pub(crate) const FRAGMENT: u64 = 4;
    pub(crate) const PROBE: u64 = 5;
    pub(crate) const ACKNOWLEDGEMENT: u64 = 6;
}

/// The contents of a bulk frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bulk {
    /// A snapshot chunk.
    Piece(Piece),
    /// The reply to a snapshot chunk.
    Answer(Answer),
    /// A control message outside Raft: at most [`NOTE_BYTES_MAX`] bytes, opaque to this crate.
    Note(Bytes),
}

/// A chunk of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The group.
    pub group: GroupId,
    /// The term of the leader that sends it.
    pub term: Term,
    /// The snapshot's last log ID and configuration.
    pub snapshot: SnapshotMeta,
    /// The length of the whole file, in bytes.
    pub file_bytes: u64,
    /// The offset of `data` in the file.
    pub offset: u64,
    /// The data, at most [`PIECE_BYTES_MAX`] bytes.
    pub data: Bytes,
}

/// The reply to a snapshot chunk, which reports the progress of the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The group.
    pub group: GroupId,
    /// The last entry that the snapshot includes.
    pub last: LogId,
    /// The file offset to continue at; `None` if the receiver rejects the snapshot or cannot store
    /// it.
    pub next: Option<u64>,
}

impl Bulk {
    /// Appends this message to `out` as one complete frame.
    ///
    /// # Panics
    /// If a chunk or control message exceeds its size limit, or a chunk's configuration is invalid.
    pub fn seal_into(&self, out: &mut Vec<u8>) {
        put_frame(out, |out| match self {
            Self::Piece(piece) => {
                assert!(
                    piece.data.len() <= PIECE_BYTES_MAX,
                    "snapshot chunk exceeds the size limit"
                );
                let conf = piece.snapshot.conf.encode();
                let last = piece.snapshot.last;
                let (conf_bytes, data_bytes) = (conf.len() as u64, piece.data.len() as u64);
                let words: [u64; PIECE_WORDS] = [
                    tag::PIECE,
                    piece.group.0,
                    piece.term.0,
                    last.term.0,
                    last.index.0,
                    piece.file_bytes,
                    piece.offset,
                    conf_bytes,
                    data_bytes,
                ];
                put(out, &words);
                out.extend_from_slice(&conf);
                out.extend_from_slice(&piece.data);
            }
            Self::Note(note) => put_note(out, &[], note),
            Self::Answer(answer) => {
                let next = answer.next.unwrap_or(u64::MAX);
                let last = answer.last;
                let words: [u64; ANSWER_WORDS] =
                    [tag::ANSWER, answer.group.0, last.term.0, last.index.0, next];
                put(out, &words);
            }
        });
    }

    /// Like [`Bulk::seal_into`] for the control message of `tag` and `rest`, without allocating it.
    ///
    /// # Panics
    /// If the message exceeds [`NOTE_BYTES_MAX`].
    pub fn seal_tagged_note(tag: u8, rest: &[u8], out: &mut Vec<u8>) {
        put_frame(out, |out| put_note(out, &[tag], rest));
    }

    /// Decodes the body of a bulk frame. Chunk data shares the memory of `body`.
    ///
    /// # Errors
    /// A [`RecordError`] if the body is malformed. Discard all of it.
    pub(crate) fn decode(mut body: Bytes) -> Result<Self, RecordError> {
        let kind = FrameKind::Bulk as u8;
        let length = RecordError::Length { kind };
        if body.len() < 8 {
            return Err(RecordError::Truncated);
        }
        match body.get_u64_le() {
            tag::PIECE if body.len() >= (PIECE_WORDS - 1) * 8 => {
                let (group, term) = (GroupId(body.get_u64_le()), Term(body.get_u64_le()));
                let last = LogId::new(Term(body.get_u64_le()), Index(body.get_u64_le()));
                let (file_bytes, offset) = (body.get_u64_le(), body.get_u64_le());
                let (conf_bytes, data_bytes) = (body.get_u64_le(), body.get_u64_le());
                let whole = conf_bytes.checked_add(data_bytes) == Some(body.len() as u64);
                let end = offset.checked_add(data_bytes);
                if !whole
                    || data_bytes > PIECE_BYTES_MAX as u64
                    || end.is_none_or(|end| end > file_bytes)
                {
                    return Err(length);
                }
                let conf = body.split_to(conf_bytes as usize);
                let conf = ConfState::decode(&conf).ok_or(RecordError::Configuration)?;
                let snapshot = SnapshotMeta { last, conf };
                Ok(Self::Piece(Piece { group, term, snapshot, file_bytes, offset, data: body }))
            }
            tag::ANSWER if body.len() == (ANSWER_WORDS - 1) * 8 => {
                let group = GroupId(body.get_u64_le());
                let last = LogId::new(Term(body.get_u64_le()), Index(body.get_u64_le()));
                let next = Some(body.get_u64_le()).filter(|next| *next != u64::MAX);
                Ok(Self::Answer(Answer { group, last, next }))
            }
            tag::NOTE if body.len() >= 8 => {
                let bytes = body.get_u64_le();
                let whole = bytes == body.len() as u64 && bytes <= NOTE_BYTES_MAX as u64;
                if whole { Ok(Self::Note(body)) } else { Err(length) }
            }
            tag::PIECE | tag::ANSWER | tag::NOTE => Err(length),
            _ => Err(RecordError::UnknownKind { kind }),
        }
    }
}

#[inline(always)]
pub(crate) fn put_frame(out: &mut Vec<u8>, put_body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    put_body(out);
    frame::seal(&mut out[start..], FrameKind::Bulk, 1);
}

#[inline]
fn put_note(out: &mut Vec<u8>, prefix: &[u8], rest: &[u8]) {
    let bytes = prefix.len() + rest.len();
    assert!(bytes <= NOTE_BYTES_MAX, "control message exceeds the size limit");
    put(out, &[tag::NOTE, bytes as u64]);
    out.extend_from_slice(prefix);
    out.extend_from_slice(rest);
}

pub(crate) fn put(out: &mut Vec<u8>, words: &[u64]) {
    for word in words {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;
    use raft_core::NodeId;

    use super::*;
    use crate::inbox::Inbox;

    fn piece(offset: u64, data: &'static [u8]) -> Bulk {
        let snapshot = SnapshotMeta {
            last: LogId::new(Term(6), Index(41)),
            conf: ConfState::of_voters([1, 2, 3].map(NodeId)),
        };
        let data = Bytes::from_static(data);
        Bulk::Piece(Piece {
            group: GroupId(9),
            term: Term(7),
            snapshot,
            file_bytes: 20,
            offset,
            data,
        })
    }

    fn answer(next: Option<u64>) -> Bulk {
        Bulk::Answer(Answer { group: GroupId(9), last: LogId::new(Term(6), Index(41)), next })
    }

    #[test]
    fn bulk_messages_round_trip() {
        let note = |words| Bulk::Note(Bytes::from_static(words));
        let sent = [
            piece(0, b"first"),
            answer(Some(5)),
            note(b"hear"),
            piece(5, b""),
            answer(None),
            note(b""),
        ];
        let mut wire = Vec::new();
        sent.iter().for_each(|bulk| bulk.seal_into(&mut wire));
        let mut inbox = Inbox::new();
        for byte in wire.chunks(7) {
            inbox.feed(byte);
            assert_eq!(inbox.next(), Ok(None));
        }
        let mut found = Vec::new();
        while let Some(bulk) = inbox.take_bulk() {
            found.push(bulk);
        }
        assert_eq!(found, sent);
    }

    #[test]
    fn the_bytes_of_an_answer_do_not_change() {
        let mut wire = Vec::new();
        answer(Some(5)).seal_into(&mut wire);
        let mut body = BytesMut::from(&wire[FRAME_HEADER_BYTES..]);
        assert_eq!(body.len(), 40);
        let words: Vec<u64> =
            std::iter::from_fn(|| (!body.is_empty()).then(|| body.get_u64_le())).collect();
        assert_eq!(words, [2, 9, 6, 41, 5]);
        assert_eq!(wire[6], FrameKind::Bulk as u8);
    }

    #[test]
    fn the_bytes_of_a_note_do_not_change_and_none_is_longer_than_it_says() {
        let mut wire = Vec::new();
        Bulk::Note(Bytes::from_static(b"hear")).seal_into(&mut wire);
        let body = Bytes::copy_from_slice(&wire[FRAME_HEADER_BYTES..]);
        assert_eq!(
            body,
            [&[3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0], &b"hear"[..]].concat()
        );
        let kind = FrameKind::Bulk as u8;
        for end in 8..body.len() {
            assert_eq!(Bulk::decode(body.slice(..end)), Err(RecordError::Length { kind }));
        }
    }

    #[test]
    fn a_chunk_beyond_its_file_is_rejected() {
        let mut wire = Vec::new();
        piece(16, b"fifth").seal_into(&mut wire);
        let body = Bytes::copy_from_slice(&wire[FRAME_HEADER_BYTES..]);
        let kind = FrameKind::Bulk as u8;
        assert_eq!(Bulk::decode(body), Err(RecordError::Length { kind }));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_bulk_message_or_an_error(
            tag in 0u64..4,
            rest in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut body = tag.to_le_bytes().to_vec();
            body.extend_from_slice(&rest);
            if let Ok(bulk) = Bulk::decode(body.clone().into()) {
                let mut wire = Vec::new();
                bulk.seal_into(&mut wire);
                prop_assert_eq!(&wire[FRAME_HEADER_BYTES..], &body[..]);
            }
        }
    }
}
