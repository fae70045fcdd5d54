//! Node frames: coalesced heartbeats and their replies.
//!
//! Each message has its own frame, sent ahead of the Raft messages of a loop iteration. A newer
//! message supersedes an older one of its kind.

use bytes::{Buf, Bytes};
use raft_core::{Beat, BeatReply, CoverChange, Epoch, GroupId, NodeMessage, Term};

use crate::error::RecordError;
use crate::frame::{self, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameKind};

/// The words of a change.
const CHANGE_WORDS: usize = 2;

/// The message type, in the first word of the body.
mod tag {
    pub(super) const BEAT: u64 = 1;
    pub(super) const REPLY: u64 = 2;
}

/// Appends `message` to `out` as one complete frame.
///
/// # Panics
/// If the message exceeds a frame, which holds about 500,000 changes.
pub fn seal_node_message(message: &NodeMessage, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    match message {
        NodeMessage::Beat(beat) => {
            let Epoch { incarnation, session } = beat.epoch;
            let count = beat.changes.len() as u64;
            put(out, [tag::BEAT, incarnation, session, beat.seq, beat.base, count]);
            for change in &beat.changes {
                // Term zero marks a removal, because it never has a leader.
                match change {
                    CoverChange::Cover { group, term } => put(out, [group.0, term.0]),
                    CoverChange::Uncover { group } => put(out, [group.0, 0]),
                }
            }
        }
        NodeMessage::BeatReply(reply) => {
            let Epoch { incarnation, session } = reply.epoch;
            let (known, count) = (u64::from(reply.known), reply.left.len() as u64);
            let (seq, version) = (reply.seq, reply.version);
            let own = reply.incarnation;
            put(out, [tag::REPLY, incarnation, session, seq, version, known, own, count]);
            reply.left.iter().for_each(|group| put(out, [group.0]));
        }
    }
    assert!(out.len() - start <= FRAME_BYTES_MAX, "coalesced heartbeat exceeds the frame limit");
    frame::seal(&mut out[start..], FrameKind::Node, 1);
}

/// Decodes the body of a node frame. Allocation is proportional to the size of the body.
///
/// # Errors
/// A [`RecordError`] if the body is malformed. Discard all of it.
pub(crate) fn decode_node_message(body: Bytes) -> Result<NodeMessage, RecordError> {
    decode(&body)
}

#[inline]
pub(crate) fn decode(mut body: &[u8]) -> Result<NodeMessage, RecordError> {
    let kind = FrameKind::Node as u8;
    let tag = body.try_get_u64_le().or(Err(RecordError::Truncated))?;
    if tag == tag::BEAT {
        let [incarnation, session, seq, base, count] = take::<5>(&mut body)?;
        check_count(body, count, CHANGE_WORDS)?;
        let mut changes = Vec::with_capacity(count as usize);
        while let Ok([group, term]) = take::<CHANGE_WORDS>(&mut body) {
            changes.push(match (GroupId(group), Term(term)) {
                (group, Term(0)) => CoverChange::Uncover { group },
                (group, term) => CoverChange::Cover { group, term },
            });
        }
        let epoch = Epoch { incarnation, session };
        return Ok(NodeMessage::Beat(Beat { epoch, seq, base, changes }));
    } else if tag != tag::REPLY {
        return Err(RecordError::UnknownKind { kind });
    }
    let [leader_incarnation, session, seq, version, known, incarnation, count] =
        take::<7>(&mut body)?;
    let epoch = Epoch { incarnation: leader_incarnation, session };
    check_count(body, count, 1)?;
    let mut left = Vec::with_capacity(count as usize);
    while let Ok([group]) = take::<1>(&mut body) {
        left.push(GroupId(group));
    }
    if known > 1 || !left.is_sorted_by(|a, b| a < b) {
        return Err(RecordError::UnknownValue { kind });
    }
    let known = known == 1;
    Ok(NodeMessage::BeatReply(BeatReply { epoch, incarnation, seq, version, known, left }))
}

/// Checks that the rest of the body is exactly `count` items of `words` words each.
fn check_count(body: &[u8], count: u64, words: usize) -> Result<(), RecordError> {
    let kind = FrameKind::Node as u8;
    let bytes = count.checked_mul(8 * words as u64);
    if bytes == Some(body.len() as u64) { Ok(()) } else { Err(RecordError::Length { kind }) }
}

/// Removes `N` words from the front of `body`.
#[inline]
fn take<const N: usize>(body: &mut &[u8]) -> Result<[u64; N], RecordError> {
    let kind = FrameKind::Node as u8;
    let (front, rest) = body.split_at_checked(8 * N).ok_or(RecordError::Length { kind })?;
    let mut words = [[0_u8; 8]; N];
    words.as_flattened_mut().copy_from_slice(front);
    *body = rest;
    Ok(words.map(u64::from_le_bytes))
}

fn put<const N: usize>(out: &mut Vec<u8>, words: [u64; N]) {
    out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::inbox::Inbox;

    const EPOCH: Epoch = Epoch { incarnation: 10, session: 3 };

    fn beat() -> NodeMessage {
        let changes = vec![
            CoverChange::Cover { group: GroupId(258), term: Term(7) },
            CoverChange::Uncover { group: GroupId(2) },
        ];
        NodeMessage::Beat(Beat { epoch: EPOCH, seq: 5, base: 40, changes })
    }

    fn reply() -> NodeMessage {
        let left = vec![GroupId(2), GroupId(258)];
        let (epoch, known) = (EPOCH, true);
        NodeMessage::BeatReply(BeatReply {
            epoch,
            incarnation: 4,
            seq: 5,
            version: 42,
            known,
            left,
        })
    }

    #[test]
    fn heartbeats_and_replies_round_trip() {
        let sent = [beat(), reply(), beat()];
        let mut wire = Vec::new();
        sent.iter().for_each(|message| seal_node_message(message, &mut wire));
        let mut inbox = Inbox::new();
        for bytes in wire.chunks(7) {
            inbox.feed(bytes);
            assert_eq!(inbox.next(), Ok(None));
        }
        let found: Vec<_> = std::iter::from_fn(|| inbox.take_node_message()).collect();
        assert_eq!(found, sent);
    }

    #[test]
    fn the_bytes_of_a_beat_do_not_change() {
        let words = |message| {
            let mut wire = Vec::new();
            seal_node_message(&message, &mut wire);
            assert_eq!(wire[6], FrameKind::Node as u8);
            let mut body = &wire[FRAME_HEADER_BYTES..];
            std::iter::from_fn(|| (!body.is_empty()).then(|| body.get_u64_le())).collect::<Vec<_>>()
        };
        assert_eq!(words(beat()), [1, 10, 3, 5, 40, 2, 258, 7, 2, 0]);
        assert_eq!(words(reply()), [2, 10, 3, 5, 42, 1, 4, 2, 2, 258]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message_or_an_error(
            tag in 0_u64..4,
            words in proptest::collection::vec(0_u64..4, 0..14),
            rest in proptest::collection::vec(any::<u8>(), 0..4),
        ) {
            let words = [tag].into_iter().chain(words);
            let mut body: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
            body.extend_from_slice(&rest);
            if let Ok(message) = decode_node_message(body.clone().into()) {
                let mut wire = Vec::new();
                seal_node_message(&message, &mut wire);
                prop_assert_eq!(&wire[FRAME_HEADER_BYTES..], &body[..]);
            }
        }
    }
}
