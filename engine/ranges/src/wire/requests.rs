//! The requests in a batch, and their responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Claim, Failed, Message, Part, Shipment, Taken, Version, encode};
use crate::bounds::{Bounds, KeyRange};
use crate::request_id::RequestId;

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
    /// Ends a pause, and has each replica keep its state below `end` for a snapshot.
    Pin {
        key: Bytes,
        end: Option<Bytes>,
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
    /// Returns a request without effect, to which the range of `key` replies if it is up.
    pub(crate) fn ping(key: Bytes) -> Self {
        Self::Scan { range: KeyRange::new(key.clone(), Some(key)), query: Bytes::new(), limit: 0 }
    }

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

/// The short form of a [`Part`], for one key or for unlogged queries. Logs of format 1 and 2 also
/// have it for several keys: the range commits the steps if they are the transaction's last ones
/// and all its own, and otherwise locks as many keys as it can.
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
