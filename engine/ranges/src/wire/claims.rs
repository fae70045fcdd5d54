//! The requests of transactions in format 3, which name their keys as *claims*.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::{Attempt, CallerId, Fault, Step, StepError, StepKind, Verdict, encode};
use crate::bounds::{KeyRange, successor};

/// A key or a span of keys, and what a transaction does with it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The key, or the start of the span.
    pub(crate) key: Bytes,
    pub(crate) mode: Mode,
    /// They run on the rows as they are before the actions.
    pub(crate) checks: Vec<Check>,
    pub(crate) actions: Vec<Action>,
}

/// The lock that a claim needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    Shared,
    Exclusive,
    /// A shared lock on all keys before this end, including those that do not exist.
    Span(Option<Bytes>),
}

/// A [`Step`] without its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Action {
    pub(crate) position: usize,
    pub(crate) kind: StepKind,
    pub(crate) input: Bytes,
}

/// An earlier read, which must still have the same result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Check {
    /// Actions whose changes are discarded, and the [digest](verdict_digest) of their verdict.
    Key(Vec<Action>, u128),
    /// The query of a scan, and the sum of the [digests](item_digest) of the claim's items.
    Scan(Bytes, u128),
}

/// The claims of a transaction in one range, in ascending order and disjoint. The range commits
/// them if it is asked to and none is locked. Otherwise it locks as many as it can, in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) attempt: Attempt,
    pub(crate) commit_key: Bytes,
    pub(crate) claims: Vec<Claim>,
    pub(crate) commit: Option<Commit>,
}

/// Asks the owner of the commit key to commit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Commit {
    /// The attempt relies on locks, so it must not have been aborted.
    pub(crate) holds_locks: bool,
    /// Its locks hold changes, which need a record of the commit.
    pub(crate) is_recorded: bool,
    /// The caller's ID, and the verdict to store for it, if any.
    pub(crate) receipt: Option<(CallerId, Option<Draft>)>,
}

/// A verdict with gaps for the replies of the commit.
pub(crate) type Draft = Result<Vec<Option<Bytes>>, StepError>;

/// A state of a range, which is the same on all its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The number of the group.
    pub(crate) range: u64,
    /// The index of the last applied entry.
    pub(crate) index: u64,
}

impl Claim {
    pub(crate) fn new(key: Bytes, mode: Mode) -> Self {
        Self { key, mode, checks: Vec::new(), actions: Vec::new() }
    }

    /// Returns a claim for each key of `steps`, which are sorted by key.
    pub(crate) fn of_steps(steps: Vec<Step>, mode: &Mode) -> Vec<Self> {
        let mut claims = Vec::<Self>::with_capacity(steps.len());
        for Step { position, key, kind, input } in steps {
            if claims.last().is_none_or(|last| last.key != key) {
                claims.push(Self::new(key, mode.clone()));
            }
            let last = claims.len() - 1;
            claims[last].actions.push(Action { position, kind, input });
        }
        claims
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = Step> {
        self.actions.iter().map(|action| action.on(&self.key))
    }

    pub(crate) fn has_commands(&self) -> bool {
        self.actions.iter().any(|action| action.kind.is_command())
    }

    pub(crate) fn keys(&self) -> KeyRange {
        let end = match &self.mode {
            Mode::Span(end) => end.clone(),
            Mode::Shared | Mode::Exclusive => Some(successor(&self.key)),
        };
        KeyRange::new(self.key.clone(), end)
    }
}

impl Action {
    pub(crate) fn on(&self, key: &Bytes) -> Step {
        let Self { position, kind, input } = self.clone();
        Step { position, key: key.clone(), kind, input }
    }
}

/// Fills the gaps of a draft with `replies`, in their order.
pub(crate) fn fill(draft: Draft, replies: &[Bytes]) -> Verdict {
    let mut replies = replies.iter().cloned();
    Ok(draft?.into_iter().filter_map(|reply| reply.or_else(|| replies.next())).collect())
}

/// The text of a fault does not count, because it may differ between builds of a program.
pub(crate) fn verdict_digest(verdict: Result<&[Bytes], &Fault>) -> u128 {
    let error = |fault: &Fault| match fault {
        Fault::Rejected(error) => Some(error.clone()),
        _ => None,
    };
    xxh3_128(&encode(&verdict.map_err(error)))
}

/// These digests are added, so a span can be checked in any pieces.
pub(crate) fn item_digest(key: &[u8], reply: &[u8]) -> u128 {
    xxh3_128_with_seed(reply, xxh3_64(key))
}
