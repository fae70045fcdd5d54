//! Log entries, queries and their replies, in postcard. The order of fields and variants is a part
//! of the format; see `docs/internals/FORMATS.md`.

mod claims;
mod encoding;
mod in_place;
mod outbox;
mod replica;
pub(crate) mod reply;
pub(crate) mod request;
mod response;
mod steps;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::claims::{
    Action, Check, Claim, Commit, Draft, Mode, Part, Version, fill, item_digest, verdict_digest,
};
pub(crate) use self::encoding::{
    TrailingTime, append, decode, decode_stored, encode, take, take_stored, try_append,
};
pub(crate) use self::in_place::{
    ItemWriter, Received, SINGLE_OVERHEAD_BYTES, ServedWriter, Single, append_bytes, append_item,
    decode_batch_reply, take_bytes, take_item,
};
pub(crate) use self::outbox::{
    Backlog, ChangedKeys, ChannelInfo, Failed, Message, Notice, Origin, OutboxPage, Shipment,
    Subscriber, Taken,
};
pub(crate) use self::replica::{Condition, Digest, MergeState, Scrubbed, Unnamed};
pub(crate) use self::request::{Request, Typed};
pub(crate) use self::response::Response;
pub(crate) use self::steps::{
    Attempt, CallerId, Conflict, Fault, Holder, Run, Step, StepError, StepKind, Verdict,
};
use crate::bounds::Bounds;
use crate::keys::Space;
use crate::limits::{DEPTH_MAX, FORMAT_1_DEPTH_MAX};

/// The first byte of a query, a snapshot and an entry that every release applies.
pub(crate) const FORMAT: u8 = 1;
/// Entries of this format limit the depth of rows and replies, and may reset horizons.
pub(crate) const RESET_FORMAT: u8 = 2;
/// Entries of this format may compare replicas, sweep receipts, delete spans of keys and have
/// claims. A node that applies them also answers the queries of merges and comparisons.
pub(crate) const UPKEEP_FORMAT: u8 = 3;
/// The format in which batches are written. Logs may have earlier ones.
pub(crate) const BATCH_FORMAT: u8 = UPKEEP_FORMAT;
/// Only [`Entry::ResetTime`] has this format. A replica that lacks it stops at that entry, instead
/// of ignoring it.
const TIME_RESET_FORMAT: u8 = 4;
/// The format of the entries that a leader has computed.
pub(crate) const WRITE_SET_FORMAT: u8 = 5;
/// The format of a batch or a query with named values. Release 0.1.4 refuses it.
pub(crate) const NAMED_FORMAT: u8 = WRITE_SET_FORMAT;
/// The first byte of the entries of [`engine::Splits`].
pub(crate) const SPLIT_PREFIX: &[u8] = &[0];
/// The length of a full reply to [`Query::Holders`].
pub(crate) const HOLDERS_MAX: usize = 256;

/// The properties that the engine needs to admit an entry. It starts with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Class {
    pub(crate) format: u8,
    /// The service's version that it needs.
    pub(crate) version: u8,
    /// It is accepted while the disks are nearly full.
    pub(crate) may_use_reserve: bool,
}

impl Class {
    /// For entries that do not run the service, and that others may be waiting for.
    pub(crate) const INTERNAL: Self = Self { format: FORMAT, version: 0, may_use_reserve: true };

    /// Returns the class of a request that has the steps of both.
    pub(crate) fn joined(self, other: Self) -> Self {
        let may_use_reserve = self.may_use_reserve && other.may_use_reserve;
        let (format, version) = (self.format.max(other.format), self.version.max(other.version));
        Self { format, version, may_use_reserve }
    }

    /// Returns the class of a request whose input is named or positional.
    #[inline]
    pub(crate) fn of_input(is_named: bool, version: u8, may_use_reserve: bool) -> Self {
        Self { format: if is_named { NAMED_FORMAT } else { FORMAT }, version, may_use_reserve }
    }

    #[inline]
    pub(crate) fn is_named(self) -> bool {
        self.format >= NAMED_FORMAT
    }

    /// Encodes an entry or a query.
    pub(crate) fn frame(self, body: &impl Serialize) -> Vec<u8> {
        encode(&(self, body))
    }

    /// Returns the class of an entry or a query, and its body.
    pub(crate) fn of(framed: &[u8]) -> Option<(Self, &[u8])> {
        let (class, body) = postcard::take_from_bytes::<Self>(framed).ok()?;
        (FORMAT..=WRITE_SET_FORMAT).contains(&class.format).then_some((class, body))
    }

    /// Returns the limit for the rows and replies that an entry of this class creates.
    pub(crate) fn depth_max(self) -> usize {
        if self.format == FORMAT { FORMAT_1_DEPTH_MAX } else { DEPTH_MAX }
    }
}

/// A log entry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// Followed by the requests of the batch. The leader logs an [`Entry::WriteSet`] in its place,
    /// unless a node runs release 0.1.4.
    Batch(BatchHeader),
    /// To the source of a merge. Replies with the page that is in transit, if any.
    Release(Release),
    /// Replies whether the page has an owner again, and with the bounds of the receiver.
    Absorb(MergePage),
    /// A command for the autopilot's record.
    Home(Bytes),
    /// Retires a range that has all keys and no data. Replies whether the range is retired.
    RetireIfEmpty,
    /// Needs format 2.
    ResetHorizons(ResetHorizons),
    /// Has each replica take a digest of its state. Replies with its own index. Needs format 3.
    Compare,
    /// Deletes some expired receipts. Replies whether it has reached the last key. Needs format 3.
    Sweep {
        /// The agreed time.
        unix_ms: u64,
    },
    /// Like [`Entry::Release`], but the next page ends before this key, or has all keys. Replicas
    /// with different rows thus keep equal bounds. Needs format 3.
    ReleaseBefore(Release, Option<Bytes>),
    /// Like [`Entry::Batch`], and raises the log's time to this. Needs format 3.
    TimedBatch(BatchHeader, u64),
    /// Lowers the log's time. Needs format 4, which a node has if it answers [`Query::Time`].
    ResetTime {
        /// The entry has no effect unless the range still has this time.
        seen_ms: u64,
        /// The new time.
        time_ms: u64,
    },
    /// Followed by the changes that a batch has made on the leader, or by their end. Needs format
    /// 5.
    WriteSet {
        /// The term and the index for which it was computed. Elsewhere it has no effect.
        id: (u64, u64),
        /// If parts precede it: the hash of the whole write set.
        hash: Option<u64>,
    },
    /// Followed by the part of a write set that has this number, from zero. Needs format 5.
    Part(u32),
}

impl Entry {
    /// The first bytes of [`Entry::Batch`], [`Entry::Compare`] and [`Entry::TimedBatch`].
    const EVALUATED: [u8; 3] = [0, 6, 9];

    /// Returns whether a command goes through the leader's evaluator. A comparison stays as it is,
    /// and only so that the batches after it need not wait for its commit.
    pub(crate) fn is_evaluated(command: &[u8]) -> bool {
        let variant = Class::of(command).and_then(|(_, body)| body.first());
        variant.is_some_and(|variant| Self::EVALUATED.contains(variant))
    }

    /// Returns the command for the log.
    pub(crate) fn encode(&self) -> Bytes {
        let format = match self {
            Self::ResetHorizons(_) => RESET_FORMAT,
            Self::Compare | Self::Sweep { .. } | Self::ReleaseBefore(..) => UPKEEP_FORMAT,
            Self::ResetTime { .. } => TIME_RESET_FORMAT,
            _ => FORMAT,
        };
        Class { format, ..Class::INTERNAL }.frame(self).into()
    }
}

/// A read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Followed by the requests of the batch.
    Batch,
    /// Replies with the range's `RangeInfo`.
    Describe,
    /// Replies with a key that divides the range about evenly, if there is one.
    SplitKey {
        /// Divide the recent requests instead of the bytes.
        by_load: bool,
    },
    /// A query for the autopilot's record.
    Home(Bytes),
    /// Replies with the oldest holders of locks, each with one of its keys. An optional attempt may
    /// follow, after which the list then begins.
    Holders,
    /// To the home group. Replies with a summary of all nodes' reports.
    Report(Report),
    /// Replies with the range's horizons.
    Horizons,
    /// Replies with the replica's `Digest` at the [`Entry::Compare`] with this index, if any.
    Digest(u64),
    /// Tells a replica that a majority had another digest than this one.
    Diverged {
        /// The index of the comparison.
        index: u64,
        /// The replica's digest at that index.
        digest: u64,
        /// A description for the operator.
        cause: String,
    },
    /// Replies with the replica's `MergeState`.
    MergeState,
    /// Verifies some buckets, from this path on. Replies with `Scrubbed`.
    Scrub(Bytes),
    /// To the home group: stores the warnings of a node, or else replies with those of all nodes.
    Warnings(Option<(u64, Vec<String>)>),
    /// Has the node's database begin to return the space of deleted data.
    ReclaimSpace,
    /// Tells a copy that its digest at the comparison with this index was the agreed one.
    Confirmed {
        /// The index of the comparison.
        index: u64,
        /// The agreed digest.
        digest: u64,
    },
    /// Replies with the replica's `Condition`.
    Condition,
    /// Replies with the node's entry format, and the end of a merge's next page of this size.
    PageEnd(usize),
    /// Replies with the replica's page in transit, if it has one.
    Page,
    /// Replies with the index of the replica's last applied entry.
    Applied,
    /// Like [`Query::Batch`], on a state that the node has pinned. The reply is empty if it has
    /// none. It may be sent to any group.
    Pinned(PinnedBatch),
    /// Has the node drop its pins for this snapshot. It may be sent to any group.
    Unpin(SnapshotId),
    /// Likewise, but has the node keep them for a while longer.
    KeepPins(SnapshotId),
    /// Like [`Query::Batch`], but its queries get the log's time if that is not below this one.
    TimedBatch(u64),
    /// Replies with a page of the timers that are due before a time.
    Timers {
        /// The path of the first item to examine.
        start: Bytes,
        /// The number of items to examine.
        limit: usize,
        /// The time from which on timers are omitted.
        before_ms: u64,
    },
    /// Replies with a page of the channels.
    Channels {
        /// The path of the first one.
        start: Bytes,
        /// Their number.
        limit: usize,
    },
    /// Replies with the range's `Backlog`.
    Backlog,
    /// Has the replica send notices to a router. Replies with the `ChangedKeys` after this index.
    Subscribe(Subscriber, u64),
    /// Passes a notice to a router of the node. It may be sent to any group.
    Changed(Notice),
    /// Replies with the node's `BackupReport`, if it has a schedule. It may be sent to any group.
    Backups,
    /// Replies with the `Condition` of the node's replica of this group, which may be unable to
    /// reply itself. It may be sent to any group.
    ConditionOf(u64),
    /// Has a replica save its state. Its page in transit has no majority, and another is delivered.
    Outvoted {
        /// The node whose page is delivered.
        leader: u64,
    },
    /// Replies with the log's time.
    Time,
    /// Replies with the range's `Unnamed`.
    Unnamed,
}

/// Identifies the snapshot of a client.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotId(pub(crate) Attempt);

/// The state on which the requests of a [`Query::Pinned`] run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PinnedBatch {
    pub(crate) snapshot: SnapshotId,
    /// The number of the group that was pinned.
    pub(crate) range: u64,
    /// The holders of its locks that had committed.
    pub(crate) committed: Vec<Attempt>,
    /// The time of the snapshot, for a range whose own is lower.
    pub(crate) time_ms: u64,
}

impl Query {
    /// Returns the query for the engine.
    pub(crate) fn encode(&self) -> Bytes {
        Class::INTERNAL.frame(self).into()
    }
}

/// A node's message to the leader of the home group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) node: u64,
    pub(crate) unix_ms: u64,
    pub(crate) entry_format: u8,
}

/// Identifies a logged batch. It is the same in each repetition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchHeader {
    /// The key under which the receipt is stored. Only its owner applies the batch.
    pub(crate) anchor: Bytes,
    pub(crate) router: u64,
    /// A router has one batch at a time for each anchor and slot. It replaces the earlier receipt.
    pub(crate) slot: u32,
    pub(crate) sequence: u64,
    /// The time of the receipt. Unlike `unix_ms`, it never falls within a router.
    pub(crate) issued_ms: u64,
    /// The router's time. A sweep deletes the receipts that are `retention_ms` older.
    pub(crate) unix_ms: u64,
    pub(crate) retention_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BatchReply<R = Response> {
    /// The responses to the first requests; the others must be sent again. `bounds` is set if a key
    /// has moved.
    Served { responses: Vec<R>, bounds: Option<Bounds> },
    /// The range does not own the anchor, or has no keys at all.
    Moved(Option<Bounds>),
    /// The batch is older than this horizon, or than its slot's receipt. It was not applied now.
    Expired(u64),
    /// The leader's service lacks the version of these queries.
    TooNew,
}

/// Asks a range for the next page of its merge.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) cause: ReleaseCause,
    pub(crate) page_bytes: usize,
    /// The lowest version of the service on any node. Newer rows might find no owner.
    pub(crate) version_max: u8,
    pub(crate) unix_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ReleaseCause {
    /// Begins a merge, if the range starts at this key.
    Begin(Bytes),
    /// Only asks for the page in transit.
    Resume,
    /// The page that starts at this key has been absorbed.
    Absorbed(Bytes),
}

/// Keys in transit from the start of a range to the end of the preceding one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MergePage {
    /// The number of the group that has released them.
    pub(crate) source: u64,
    pub(crate) bounds: Bounds,
    /// The service's version that the rows need.
    pub(crate) version: u8,
    pub(crate) horizons: Horizons,
    pub(crate) items: Vec<Item>,
}

/// For each kind of receipt, a time above those of all that have expired. They are separate so that
/// the batches of a node with a wrong clock neither abort transactions nor expire callers' IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Horizons {
    pub(crate) batches_ms: u64,
    pub(crate) attempts_ms: u64,
    pub(crate) callers_ms: u64,
}

/// Lowers the horizons of attempts and callers' IDs to `unix_ms`. One that has changed since it was
/// `seen` stays, so a repetition has no effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ResetHorizons {
    pub(crate) seen: Horizons,
    pub(crate) unix_ms: u64,
}

/// The space, path and value of an item.
pub(crate) type Item = (Space, Bytes, Bytes);
