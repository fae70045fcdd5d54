//! The encoding of all replies in a batch. A range writes it, and stores it in the batch's receipt.
//! A router's jobs get the [reply](super::reply) that their request names instead.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Attempt, Conflict, Failed, Fault, Holder, StepError, Taken, Verdict, Version};
use crate::bounds::Bounds;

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
    /// The caller's ID was first used with other keys or commands.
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

    /// Returns the response to a request whose reply is `()`.
    pub(crate) fn done() -> Self {
        Self::Cleaned(0)
    }

    /// Returns the response to a pin whose attempt no longer has the range paused.
    pub(crate) fn pause_ended() -> Self {
        Self::Aborted { horizon_ms: 0 }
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
