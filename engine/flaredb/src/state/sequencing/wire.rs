//! The node messages between sequencers: [`TAG`], a [`Header`] in the postcard format, and a
//! payload. The order of variants and fields is a part of the format.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Anchor, Hint};
use crate::kv::batch::Shape;
use crate::kv::resend::Sequence;

pub(crate) const TAG: u8 = 8;

/// `core` is that of the run's origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Header {
    /// The payload is a write. `key` is in the anchor's slot, and locates the origin's session.
    Run {
        anchor: Anchor,
        core: usize,
        sequence: Sequence,
        key: Vec<u8>,
        shape: Shape,
        replica_sets: Option<u64>,
    },
    Result {
        core: usize,
        sequence: Sequence,
        status: Status,
    },
    Hint(Hint),
    /// The sender's runs whose clients have left. Each still gets a result.
    Withdraw {
        anchor: Anchor,
        sequences: BTreeSet<Sequence>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Status {
    /// The payload is the run's reply.
    Done,
    /// The run has had no effect, and never will.
    Excluded,
    Uncertain,
    /// Like `Done`, for a run whose scripts would delay or fail a shared batch.
    Slow,
}

impl Header {
    pub(crate) fn encode(&self, payload: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(64 + payload.len());
        out.push(TAG);
        assert!(postcard::to_io(self, &mut out).is_ok(), "postcard can encode a header");
        out.extend_from_slice(payload);
        out.into()
    }

    /// Decodes the bytes after the tag. Also returns the payload.
    pub(super) fn decode(message: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(message).ok()
    }
}

#[cfg(test)]
mod tests {
    use engine::Op;

    use super::*;
    use crate::kv::Write;
    use crate::state::sequencing::Subject;

    #[test]
    fn the_format_does_not_change() {
        let (anchor, core) = (Anchor::from(5), 3);
        let sequence = Sequence { session: 9, write: 2, first: 1 };
        let shape = Shape::of(&Op::Write(Write::Take(b"k").encode(0)), 1).unwrap();
        let subjects = vec![Subject::Key(7), Subject::Slot(300)];
        for (header, expected) in [
            (
                Header::Run {
                    anchor,
                    core,
                    sequence,
                    key: b"k".into(),
                    shape,
                    replica_sets: Some(4),
                },
                "08000503090201016b0100010b0101000104ff",
            ),
            (Header::Result { core, sequence, status: Status::Uncertain }, "08010309020102ff"),
            (Header::Result { core, sequence, status: Status::Slow }, "08010309020103ff"),
            (
                Header::Hint(Hint { anchor, replaces: Some(6.into()), subjects }),
                "080205010602000701ac02ff",
            ),
            (Header::Withdraw { anchor, sequences: [sequence].into() }, "08030501090201ff"),
        ] {
            let bytes = header.encode(&[0xff]);
            assert_eq!(hex::encode(&bytes), expected);
            assert_eq!(Header::decode(&bytes[1..]), Some((header, &[0xff][..])));
            assert_eq!(Header::decode(&bytes[1..bytes.len() - 2]), None);
        }
    }
}
