//! Log entries, queries and their replies, in postcard. The order of fields and variants is a part
//! of the format; see `docs/internals/FORMATS.md`.

mod claims;
mod encoding;
mod in_place;
mod outbox;
mod replica;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::claims::{
    Action, Check, Claim, Commit, Draft, Mode, Part, Version, fill, item_digest, verdict_digest,
};
pub use self::encoding::decode;
pub(crate) use self::encoding::{
    TrailingTime, append, decode_stored, encode, take, take_stored, try_append,
};
pub(crate) use self::in_place::{
    ItemWriter, Received, SINGLE_OVERHEAD_BYTES, ServedWriter, Single, append_item,
    decode_batch_reply, take_item,
};
pub(crate) use self::outbox::{
    Backlog, ChangedKeys, ChannelInfo, Failed, Message, Notice, Origin, OutboxPage, Shipment,
    Subscriber, Taken,
};
pub(crate) use self::replica::{Condition, Digest, MergeState, Scrubbed};
use crate::bounds::{Bounds, KeyRange};
use crate::keys::Space;
use crate::limits::{DEPTH_MAX, FORMAT_1_DEPTH_MAX};
use crate::request_id::RequestId;

/// The first byte of a query, a snapshot and an entry that every release applies.
pub(crate) const FORMAT: u8 = 1;
/// Entries of this format limit the depth of rows and replies, and may reset horizons.
pub(crate) const RESET_FORMAT: u8 = 2;
/// Entries of this format may compare replicas, sweep receipts, delete spans of keys and have
/// claims. A node that applies them also answers the queries of merges and comparisons.
pub(crate) const UPKEEP_FORMAT: u8 = 3;
pub(crate) const NEWEST_ENTRY_FORMAT: u8 = UPKEEP_FORMAT;
/// The first byte of the entries of [`engine::Splits`].
pub(crate) const SPLIT_PREFIX: &[u8] = &[0];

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
        Self { version: self.version.max(other.version), may_use_reserve, ..self }
    }

    /// Encodes an entry or a query.
    pub(crate) fn frame(self, body: &impl Serialize) -> Vec<u8> {
        encode(&(self, body))
    }

    /// Returns the class of an entry or a query, and its body.
    pub(crate) fn of(framed: &[u8]) -> Option<(Self, &[u8])> {
        let (class, body) = postcard::take_from_bytes::<Self>(framed).ok()?;
        (FORMAT..=NEWEST_ENTRY_FORMAT).contains(&class.format).then_some((class, body))
    }

    /// Returns the limit for the rows and replies that an entry of this class creates.
    pub(crate) fn depth_max(self) -> usize {
        if self.format == FORMAT { FORMAT_1_DEPTH_MAX } else { DEPTH_MAX }
    }
}

/// A log entry.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Entry {
    /// Followed by the requests of the batch.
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
}

impl Entry {
    /// Returns the command for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let format = match self {
            Self::ResetHorizons(_) => RESET_FORMAT,
            Self::Compare | Self::Sweep { .. } | Self::ReleaseBefore(..) => UPKEEP_FORMAT,
            _ => FORMAT,
        };
        Class { format, ..Class::INTERNAL }.frame(self).into()
    }
}

/// A read.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Query {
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
    /// Replies with the oldest holders of locks, each with one of its keys.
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
}

/// Identifies the snapshot of a client.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SnapshotId(pub(crate) Attempt);

/// The state on which the requests of a [`Query::Pinned`] run.
#[derive(Debug, Serialize, Deserialize)]
pub struct PinnedBatch {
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
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Class::INTERNAL.frame(self).into()
    }
}

/// A node's message to the leader of the home group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Report {
    pub(crate) node: u64,
    pub(crate) unix_ms: u64,
    pub(crate) entry_format: u8,
}

/// Identifies a logged batch. It is the same in each repetition.
#[derive(Debug, Serialize, Deserialize)]
pub struct BatchHeader {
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

/// A part of a batch. Each is routed by its first key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Run(Run),
    /// Never logged.
    Scan {
        range: KeyRange,
        query: Bytes,
        limit: usize,
    },
    /// At an attempt's commit key: aborts it unless it has committed. Unlogged, it only asks.
    Resolve {
        key: Bytes,
        attempt: Attempt,
    },
    /// Ends an attempt's locks and reservations, for as many sorted keys as the range owns.
    Unlock {
        keys: Vec<Bytes>,
        attempt: Attempt,
        has_committed: bool,
    },
    /// At an attempt's commit key: deletes the record of its commit, once it has no locks.
    Forget {
        key: Bytes,
        attempt: Attempt,
    },
    /// At a request's last key: makes an error the outcome of its ID, unless that has one.
    Reject {
        key: Bytes,
        id: CallerId,
        error: StepError,
    },
    /// Ends all locks of a resolved attempt in the range of `key`.
    UnlockAll {
        key: Bytes,
        attempt: Attempt,
        has_committed: bool,
    },
    /// Deletes keys, up to the end of the range or its first locked key. The response is that of a
    /// scan without items. Needs format 3.
    Clear {
        range: KeyRange,
    },
    /// Like `Scan`, but the service may skip keys, and a failure names its key. Needs format 3.
    Stream {
        range: KeyRange,
        query: Bytes,
        limit: usize,
        /// Set for descending order: a key of the range that seems to have the last keys.
        last_range: Option<Bytes>,
    },
    /// This request and all later ones need format 3.
    Part(Part),
    /// Never logged. Runs claims without locks, and tells whether their keys were written `since`.
    Read {
        claims: Vec<Claim>,
        since: Option<Version>,
    },
    /// Never logged. Serves a `Run` or a `Stream` as if no key were locked.
    Unlocked(Box<Request>),
    /// Never logged. Asks whether an attempt has a lock that covers `key`.
    IsHeld {
        key: Bytes,
        attempt: Attempt,
    },
    /// Ends an attempt's locks on the spans that overlap `range`, as far as the range owns that.
    UnlockSpans {
        range: KeyRange,
        attempt: Attempt,
    },
    /// At an attempt's commit key: records that its router is alive.
    Heartbeat {
        key: Bytes,
        attempt: Attempt,
    },
    /// Like `Resolve`, unless the attempt has a recent heartbeat after the one at `seen_ms`.
    Challenge {
        key: Bytes,
        attempt: Attempt,
        seen_ms: u64,
    },
    /// At a request's last key: makes all attempts with this ID commit at one other key.
    Bind {
        key: Bytes,
        id: CallerId,
        commit_key: Bytes,
    },
    /// Keeps the range of `key` from committing, until a `Pin` or an `UnlockAll` of this attempt.
    Pause {
        key: Bytes,
        attempt: Attempt,
    },
    /// Ends a pause, and has each replica keep its state for a snapshot.
    Pin {
        key: Bytes,
        attempt: Attempt,
        life_ms: u64,
    },
    /// Does nothing, so that its batch only raises the log's time.
    Tick {
        key: Bytes,
    },
    /// Runs the earliest timer of a key, if it is due. The attempt may reserve the key.
    Fire {
        key: Bytes,
        attempt: Attempt,
    },
    /// Marks about `bytes` of messages for a shipment, for as many sorted senders as fit.
    Take {
        senders: Vec<Bytes>,
        shipment: Shipment,
        bytes: u64,
    },
    /// At the target: runs the messages of a shipment once. Without any, it ends the shipment.
    Deliver {
        shipment: Shipment,
        messages: Vec<Message>,
    },
    /// Deletes the delivered messages of a shipment and unmarks the others, for as many sorted
    /// senders as the range owns.
    Settle {
        senders: Vec<Bytes>,
        shipment: Shipment,
        delivered: u64,
    },
    /// Never logged. Lists failed commands.
    Failures {
        range: KeyRange,
    },
    /// Deletes a failed command.
    Discard {
        key: Bytes,
        name: Bytes,
    },
    /// Never logged. Replies with the range's version, and the result of the query if any.
    Watch {
        key: Bytes,
        query: Option<Bytes>,
    },
}

impl Request {
    pub(crate) fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Run(run) => run.steps.first().map(|step| &step.key),
            Self::Part(part) if part.commit.is_some() => Some(&part.commit_key),
            Self::Part(Part { claims, .. }) | Self::Read { claims, .. } => {
                claims.first().map(|claim| &claim.key)
            }
            Self::Unlocked(request) => request.key(),
            Self::Scan { range, .. }
            | Self::Clear { range }
            | Self::UnlockSpans { range, .. }
            | Self::Failures { range } => Some(range.start()),
            Self::Deliver { shipment, .. } => Some(&shipment.target),
            Self::Stream { range, last_range, .. } => last_range.as_ref().or(Some(range.start())),
            Self::Unlock { keys, .. }
            | Self::Take { senders: keys, .. }
            | Self::Settle { senders: keys, .. } => keys.first(),
            Self::Resolve { key, .. }
            | Self::Forget { key, .. }
            | Self::Reject { key, .. }
            | Self::UnlockAll { key, .. }
            | Self::IsHeld { key, .. }
            | Self::Heartbeat { key, .. }
            | Self::Challenge { key, .. }
            | Self::Bind { key, .. }
            | Self::Pause { key, .. }
            | Self::Tick { key }
            | Self::Fire { key, .. }
            | Self::Discard { key, .. }
            | Self::Watch { key, .. }
            | Self::Pin { key, .. } => Some(key),
        }
    }
}

/// The form of a [`Part`] that every release applies. All its claims are exclusive, and the commit
/// key is the transaction's last. The range commits the steps if they are the last ones and all its
/// own. Otherwise it locks as many keys as it can.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) attempt: Attempt,
    /// In ascending order of key.
    pub(crate) steps: Vec<Step>,
    /// The transaction's last key, if more steps follow.
    pub(crate) last_key: Option<Bytes>,
    /// Earlier steps have locked their keys.
    pub(crate) holds_locks: bool,
    /// With the last steps: the caller's ID, and the replies of the earlier steps.
    pub(crate) receipt: Option<(CallerId, Vec<Bytes>)>,
}

impl Run {
    /// Returns the request for all steps of a transaction.
    pub(crate) fn alone(attempt: Attempt, steps: Vec<Step>) -> Self {
        Self { attempt, steps, last_key: None, holds_locks: false, receipt: None }
    }
}

/// A caller's ID, with a checksum of its request's keys. The commands may differ between
/// repetitions, for example in a time that a front end adds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CallerId {
    pub(crate) request: RequestId,
    pub(crate) keys: u32,
}

impl CallerId {
    pub(crate) fn new(request: RequestId, steps: &[Step]) -> Self {
        let add = |checksum, step: &Step| crc32c::crc32c_append(checksum, &encode(&step.key));
        Self { request, keys: steps.iter().fold(0, add) }
    }
}

/// One command or query of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    /// Its index in the caller's request.
    pub(crate) position: usize,
    pub(crate) key: Bytes,
    pub(crate) kind: StepKind,
    pub(crate) input: Bytes,
}

impl Step {
    pub(crate) fn is_command(&self) -> bool {
        self.kind.is_command()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StepKind {
    Command,
    Query,
    /// A scan's query for a locked key, as the only step. A key without rows gives no reply.
    QueryIfExists,
    /// The deletion of a locked key for [`Request::Clear`], as the only step. Needs format 3.
    Clear,
}

impl StepKind {
    pub(crate) fn is_command(self) -> bool {
        matches!(self, Self::Command | Self::Clear)
    }
}

/// One attempt at a transaction. A lower one is older, and gets a contended lock first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The time of the first attempt.
    pub(crate) started_ms: u64,
    pub(crate) router: u64,
    pub(crate) serial: u64,
    /// The number of aborted attempts before this one.
    pub(crate) aborts: u32,
}

/// The owner of a lock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) attempt: Attempt,
    /// The key at which the attempt commits or is aborted.
    pub(crate) commit_key: Bytes,
    pub(crate) locked_ms: u64,
    /// It changes the rows of this key. Otherwise a read need not wait.
    pub(crate) writes: bool,
}

/// The reason that a key could not be locked.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Conflict {
    /// `None` if the key is only reserved.
    pub(crate) holder: Option<Holder>,
    /// The key is now reserved for this attempt.
    pub(crate) is_next: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The range does not own the first key.
    Moved,
    /// The transaction has committed, with the replies of these steps, or a step has failed.
    Finished(Verdict),
    /// The keys of the first steps are locked, with these replies. An unlogged read has none.
    Locked {
        replies: Vec<Bytes>,
        conflict: Option<Conflict>,
    },
    /// The caller's ID has this outcome, for all steps.
    Recorded(Verdict),
    /// The caller's ID is older than the horizon.
    Expired,
    /// The attempt can never commit. The next one must not start before the horizon.
    Aborted {
        horizon_ms: u64,
    },
    Resolved {
        has_committed: bool,
    },
    /// This many keys were handled.
    Cleaned(usize),
    /// Keys with their replies, and the bound of the remaining keys or the first of those if it is
    /// locked.
    Scanned {
        items: Vec<(Bytes, Bytes)>,
        next: Option<Bytes>,
        is_locked: bool,
    },
    /// The caller's ID was first used with other keys.
    IdReused,
    /// The range ends at this key, before the last keys of the request.
    EndsAt(Bytes),
    /// The query of a streamed scan has failed for this key, and no earlier key has a reply.
    KeyFailed(Bytes, Fault),
    /// This many claims are locked, with these replies. The next one has a key that is taken.
    Claimed {
        count: usize,
        replies: Vec<Bytes>,
        conflict: Option<(Bytes, Conflict)>,
    },
    /// The replies of unlogged claims, and the state that they come from.
    Read {
        replies: Vec<Bytes>,
        version: Version,
        is_unchanged: bool,
    },
    /// A check of the claim with this key has failed. The request has had no effect.
    Stale(Bytes),
    /// The range owns only some keys of the claims. The request has had no effect.
    Straddles,
    /// The caller's ID has its verdict under this key.
    CommitsAt(Bytes),
    /// The attempt's latest heartbeat has this time.
    Alive(u64),
    IsHeld(bool),
    /// The request must wait until this holder has ended its pause.
    Paused(Holder),
    HasPaused(Version, Bounds),
    /// The attempts whose locks in the pinned state hold changes, with their commit keys.
    Pinned(Vec<(Attempt, Bytes)>),
    Taken(Taken),
    /// This many messages of the shipment have arrived. The next must not start before the horizon.
    Delivered {
        count: u64,
        horizon_ms: u64,
    },
    /// Keys, names and failed commands, and the start of the next range if this one has no more.
    Failures {
        items: Vec<(Bytes, Bytes, Failed)>,
        next: Option<Bytes>,
    },
    Watched(Result<Bytes, StepError>, Version),
}

impl Response {
    /// Returns the text of a failed step. It may differ between builds of a program.
    pub(crate) fn error_text(&mut self) -> Option<&mut String> {
        let Self::Finished(Err(error)) = self else { return None };
        error.fault.text()
    }

    pub(crate) fn needing_time() -> Self {
        Self::Finished(Err(StepError { position: 0, fault: Fault::NoTime }))
    }

    /// Returns whether the request must be repeated with a time. It has had no effect.
    pub(crate) fn needs_time(&self) -> bool {
        matches!(
            self,
            Self::Finished(Err(StepError { fault: Fault::NoTime, .. }))
                | Self::Watched(Err(StepError { fault: Fault::NoTime, .. }), _)
                | Self::KeyFailed(_, Fault::NoTime)
        )
    }
}

/// The replies of steps in the order of their keys, or the first error.
pub(crate) type Verdict = Result<Vec<Bytes>, StepError>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepError {
    pub(crate) position: usize,
    pub(crate) fault: Fault,
}

/// A failure that every replica has in the same way.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    Rejected(Bytes),
    Malformed(String),
    Panicked(String),
    TooLarge(String),
    Backlog(String),
    /// The step needs the log's time, and its batch has none. No caller gets this.
    NoTime,
}

impl Fault {
    pub(crate) fn text(&mut self) -> Option<&mut String> {
        match self {
            Self::Rejected(_) | Self::NoTime => None,
            Self::Malformed(text)
            | Self::Panicked(text)
            | Self::TooLarge(text)
            | Self::Backlog(text) => Some(text),
        }
    }
}

/// Asks a range for the next page of its merge.
#[derive(Debug, Serialize, Deserialize)]
pub struct Release {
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
pub struct MergePage {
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
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Horizons {
    pub(crate) batches_ms: u64,
    pub(crate) attempts_ms: u64,
    pub(crate) callers_ms: u64,
}

/// Lowers the horizons of attempts and callers' IDs to `unix_ms`. One that has changed since it was
/// `seen` stays, so a repetition has no effect.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResetHorizons {
    pub(crate) seen: Horizons,
    pub(crate) unix_ms: u64,
}

/// The space, path and value of an item.
pub(crate) type Item = (Space, Bytes, Bytes);
