//! The steps of a request, the attempt that runs them, and their verdict.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::encode;
use crate::request_id::RequestId;

/// The short form of a [`Part`](super::Part), for one key or for unlogged queries. Logs of format 1
/// and 2 also have it for several keys: the range commits the steps if they are the transaction's
/// last ones and all its own, and otherwise locks as many keys as it can.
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

/// A caller's ID, with a checksum of its request's keys. See also
/// [`Compared`](super::request::Compared).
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
    /// The deletion of a locked key for [`Clear`](super::request::Clear), as the only step.
    /// Needs format 3.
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

/// The replies of steps in the order of their keys, or the first error.
pub(crate) type Verdict = Result<Vec<Bytes>, StepError>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepError {
    pub(crate) position: usize,
    pub(crate) fault: Fault,
}

/// A failure of a step. Unlike one of the database, it would occur on any replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Fault {
    Rejected(Bytes),
    Malformed(String),
    Panicked(String),
    TooLarge(String),
    Backlog(String),
    /// The step needs the log's time, and its batch has none. No caller gets this.
    NoTime,
    /// The service lacks the variant of a named command or query.
    TooNew(String),
}

impl Fault {
    pub(crate) fn text(&mut self) -> Option<&mut String> {
        match self {
            Self::Rejected(_) | Self::NoTime => None,
            Self::Malformed(text)
            | Self::Panicked(text)
            | Self::TooLarge(text)
            | Self::Backlog(text)
            | Self::TooNew(text) => Some(text),
        }
    }
}
