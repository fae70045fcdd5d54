//! The record of the last sync of an on-disk state machine. For Raft it is the latest snapshot.
//!
//! Format 1, with sizes in bytes and little-endian integers: format (1), term (8), index (8), the
//! state machine's applied index (8), the configuration, and a CRC-32C of all that (4).

use bytes::{Buf, BufMut};
use raft_core::{ConfState, Index, LogId, SnapshotMeta, Term};

const FORMAT: u8 = 1;

/// The default is that of a new replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) meta: SnapshotMeta,
    /// It may be lower than that of `meta`, because only commands reach the state machine.
    pub(super) machine_index: Index,
}

impl Checkpoint {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (mut bytes, last) = (vec![FORMAT], self.meta.last);
        for word in [last.term.0, last.index.0, self.machine_index.0] {
            bytes.put_u64_le(word);
        }
        bytes.put(self.meta.conf.encode());
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let is_intact =
            |(body, crc): &(&[u8], &[u8; 4])| crc32c::crc32c(body).to_le_bytes() == **crc;
        let mut rest = bytes.split_last_chunk().filter(is_intact)?.0.strip_prefix(&[FORMAT])?;
        let mut word = || rest.try_get_u64_le().ok();
        let (last, machine_index) = (LogId::new(Term(word()?), Index(word()?)), Index(word()?));
        Some(Self { meta: SnapshotMeta { last, conf: ConfState::decode(rest)? }, machine_index })
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    const FIXTURE: &[u8] = b"\x01\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\
                             \0\x01\x03\0\0\0\0\0\0\0\0\0\0\xf5\xab\x5c\xe6";

    #[test]
    fn format_1_is_stable_and_detects_corruption() {
        let (last, conf) = (LogId::new(Term(2), Index(9)), ConfState::of_voters([NodeId(3)]));
        let checkpoint = Checkpoint { meta: SnapshotMeta { last, conf }, machine_index: Index(8) };
        assert_eq!(checkpoint.encode(), FIXTURE);
        assert_eq!(Checkpoint::decode(FIXTURE), Some(checkpoint));
        for at in 0..FIXTURE.len() {
            let mut flipped = FIXTURE.to_vec();
            flipped[at] ^= 4;
            assert_eq!([&flipped, &FIXTURE[..at]].map(Checkpoint::decode), [None, None]);
        }
    }
}
