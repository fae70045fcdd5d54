//! The messages between the source and the target of a handoff, in the postcard format.
//!
//! The order of variants and fields is a part of the format. `id` names one handoff of the source,
//! which ignores replies to a handoff that it has cancelled. The variant number 127 is taken by the
//! messages of transactions.

use serde::{Deserialize, Serialize};

use crate::slots::SlotSet;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::kv) enum Message {
    Offer(Offer),
    /// Followed by the batch's items.
    Batch(Batch),
    Cancel,
    /// The target has imported one batch.
    Ack {
        id: u64,
    },
    /// The target has discarded its hidden partition.
    Refuse {
        id: u64,
        failure: Failure,
    },
    /// The target serves the slots.
    Owned {
        id: u64,
    },
    /// From a group to itself: examine this many more records of the partitions being swept.
    Sweep {
        records: u32,
    },
    /// One offer per partition, all with the same `id`. Since command version 10.
    CombinedOffer(Vec<Offer>),
    /// Like `Sweep`, but continues with further partitions. Since command version 10.
    CombinedSweep {
        records: u32,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::kv) struct Offer {
    pub(in crate::kv) id: u64,
    pub(in crate::kv) seed: u64,
    pub(in crate::kv) slots: SlotSet,
    pub(in crate::kv) epoch: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::kv) struct Batch {
    /// A checksum of the key count of each slot, if nothing is left to send.
    pub(in crate::kv) counts: Option<u64>,
    /// Set in the last batch, for the first partition.
    pub(in crate::kv) release: Option<Release>,
}

/// The state of a partition besides its records and sessions.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::kv) struct Release {
    pub(in crate::kv) clock: u64,
    pub(in crate::kv) clock_ahead: u64,
    pub(in crate::kv) sessions_forgotten: u64,
    pub(in crate::kv) next_hash: u64,
}

/// Why a job ended before all its slots had moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(in crate::kv) enum Failure {
    #[error("cancelled by an operator")]
    Cancelled,
    #[error("the target group is being merged into another group")]
    TargetRetiring,
    #[error("the target group already owns some of the slots")]
    TargetOwnsSlots,
    #[error("the target group was destroyed")]
    TargetDestroyed,
    #[error("the target group did not reply for 60 s; check that it has a quorum")]
    TargetSilent,
    #[error("the target group cannot keep up with the writes; check its quorum and disks")]
    Backlog,
    #[error("verification of the copy failed; please report this as a bug")]
    Verification,
    #[error("a blocked transaction has locked some of the slots; see `flaredb status`")]
    Locked,
}

/// The kinds of items in a batch. An item is its kind, a varint length and a payload.
///
/// The source also prefixes its marks of changed state with these bytes, and sends marks in
/// ascending order. So a `CLEAR` precedes later changes, and a `CLOSE_SESSION` precedes later uses
/// of its ID.
pub(in crate::kv) mod item {
    use crate::kv::format::codec::Reader;

    /// Removes all keys.
    pub(crate) const CLEAR: u8 = 0;
    /// The ID of a deleted hash, whose fields are to be freed.
    pub(crate) const DELETE_HASH: u8 = 1;
    /// The record of a key. Does not affect any hash fields.
    pub(crate) const KEY: u8 = 2;
    /// The name of a deleted key.
    pub(crate) const DELETE_KEY: u8 = 3;
    /// The record of a hash field.
    pub(crate) const FIELD: u8 = 4;
    /// The hash ID and name of a deleted field.
    pub(crate) const DELETE_FIELD: u8 = 5;
    /// The ID of a closed session.
    pub(crate) const CLOSE_SESSION: u8 = 6;
    /// A session with at most one cached reply.
    pub(crate) const SESSION: u8 = 7;
    /// The same for a session with slots. Since command version 6.
    pub(crate) const SESSION_WITH_SLOTS: u8 = 8;
    /// The position in the offer of the partition that the following items belong to. A batch
    /// starts with the first partition. Since command version 10.
    pub(crate) const PARTITION: u8 = 9;
    /// The `Release` of a partition other than the first. Since command version 10.
    pub(crate) const RELEASE: u8 = 10;
    /// The registrations of watched keys, after the last record. Since command version 14.
    pub(crate) const WATCHES: u8 = 11;

    /// Whether one of the encoded items is of this kind.
    pub(crate) fn has_kind(items: &[u8], kind: u8) -> bool {
        let mut reader = Reader(items);
        std::iter::from_fn(|| reader.u8().zip(reader.bytes())).any(|item| item.0 == kind)
    }
}
