//! The replies that requests name, and the responses that stand for each.

use bytes::Bytes;

use super::{Attempt, Conflict, Failed, Fault, Response, StepError, Taken, Verdict, Version};
use crate::bounds::Bounds;
use crate::error::Failure;

/// The reply to some kinds of requests.
pub(crate) trait Reply: Sized {
    /// Returns `None` if no such request has this response.
    fn from_response(response: Response) -> Option<Self>;

    fn decode(response: Response) -> Result<Self, Failure> {
        Self::from_response(response).ok_or_else(Failure::unexpected_reply)
    }
}

/// Implements [`Reply`] with the arms of a `match` on the response.
macro_rules! from_response {
    ($reply:ty { $($response:pat => $value:expr,)+ }) => {
        impl Reply for $reply {
            fn from_response(response: Response) -> Option<Self> {
                match response {
                    $($response => Some($value),)+
                    _ => None,
                }
            }
        }
    };
}

/// The request has been served, and has no result.
impl Reply for () {
    fn from_response(_: Response) -> Option<Self> {
        Some(())
    }
}

/// The reply to a request that a lock can hold up.
pub(crate) enum OrLocked<T> {
    Served(T),
    /// The request has had no effect. Only a logged one learns the holder.
    Locked(Option<Conflict>),
}

impl<T: Reply> Reply for OrLocked<T> {
    fn from_response(response: Response) -> Option<Self> {
        match response {
            Response::Locked { conflict, .. } => Some(Self::Locked(conflict)),
            response => T::from_response(response).map(Self::Served),
        }
    }
}

from_response!(Verdict {
    Response::Finished(verdict) => verdict,
});

/// What a range has done with the logged claims of a transaction, or with its caller's ID.
pub(crate) enum Decision {
    /// The transaction has committed, with the replies of these steps, or a step has failed.
    Finished(Verdict),
    /// This many claims are locked, with these replies. The next one has a key that is taken.
    Claimed { count: usize, replies: Vec<Bytes>, conflict: Option<(Bytes, Conflict)> },
    /// The only key of a [`Run`](super::Run) is taken.
    Locked(Option<Conflict>),
    /// A check of the claim with this key has failed.
    Stale(Bytes),
    /// The range owns only some keys of the claims.
    Straddles,
    /// The attempt can never commit. The next one must not start before the horizon.
    Aborted { horizon_ms: u64 },
    /// The caller's ID has its verdict under this key.
    CommitsAt(Bytes),
    /// The caller's ID has this verdict, or cannot be used.
    Recorded(Result<Verdict, Failure>),
}

from_response!(Decision {
    Response::Finished(verdict) => Self::Finished(verdict),
    Response::Claimed { count, replies, conflict } => Self::Claimed { count, replies, conflict },
    Response::Locked { conflict, .. } => Self::Locked(conflict),
    Response::Stale(key) => Self::Stale(key),
    Response::Straddles => Self::Straddles,
    Response::Aborted { horizon_ms } => Self::Aborted { horizon_ms },
    Response::CommitsAt(key) => Self::CommitsAt(key),
    Response::Recorded(verdict) => Self::Recorded(Ok(verdict)),
    Response::Expired => Self::Recorded(Err(Failure::Expired)),
    Response::IdReused => {
        let cause = "it was first used with other keys or commands";
        Self::Recorded(Err(Failure::InvalidId(cause.into())))
    },
});

/// The result of unlogged claims.
pub(crate) enum ReadResult {
    /// With the state that they come from.
    Replies {
        replies: Vec<Bytes>,
        version: Version,
        is_unchanged: bool,
    },
    Failed(StepError),
    /// A check of the claim with this key has failed.
    Stale(Bytes),
    /// The range owns only some keys of the claims.
    Straddles,
}

from_response!(ReadResult {
    Response::Read { replies, version, is_unchanged } => {
        Self::Replies { replies, version, is_unchanged }
    },
    Response::Finished(Err(error)) => Self::Failed(error),
    Response::Stale(key) => Self::Stale(key),
    Response::Straddles => Self::Straddles,
});

/// One range's part of a scan.
pub(crate) enum Scanned {
    /// Keys with their replies, and the bound of the keys that remain.
    Items(Vec<(Bytes, Bytes)>, Option<Bytes>),
    /// The same, up to this locked key.
    BeforeLock(Vec<(Bytes, Bytes)>, Bytes),
    /// The range ends at this key, before the last keys of a descending scan.
    EndsAt(Bytes),
    /// The query of a streamed scan has failed for this key, and no earlier key has a reply.
    KeyFailed(Bytes, Fault),
    /// The query of any other scan has failed.
    Failed(StepError),
}

from_response!(Scanned {
    Response::Scanned { items, next: Some(key), is_locked: true } => Self::BeforeLock(items, key),
    Response::Scanned { items, next, .. } => Self::Items(items, next),
    Response::EndsAt(end) => Self::EndsAt(end),
    Response::KeyFailed(key, fault) => Self::KeyFailed(key, fault),
    Response::Finished(Err(error)) => Self::Failed(error),
});

/// The keys before `next` are deleted.
pub(crate) struct Cleared {
    pub(crate) next: Option<Bytes>,
    pub(crate) is_next_locked: bool,
}

from_response!(Cleared {
    Response::Scanned { next, is_locked, .. } => Self { next, is_next_locked: is_locked },
});

/// The path of the next item, unless the range has no more.
pub(crate) struct NextPath(pub(crate) Option<Bytes>);

from_response!(NextPath {
    Response::Scanned { next, .. } => Self(next),
});

/// The number of a request's keys that the range owns, and has handled.
pub(crate) struct Handled(pub(crate) usize);

from_response!(Handled {
    Response::Cleaned(count) => Self(count),
});

/// The end of the range, if the keys of the request continue there.
pub(crate) struct RangeEnd(pub(crate) Option<Bytes>);

from_response!(RangeEnd {
    Response::Cleaned(_) => Self(None),
    Response::EndsAt(end) => Self(Some(end)),
});

/// After a logged request, an attempt that has not committed never will.
pub(crate) struct Resolution {
    pub(crate) has_committed: bool,
}

from_response!(Resolution {
    Response::Resolved { has_committed } => Self { has_committed },
});

pub(crate) enum Challenged {
    /// The attempt's latest heartbeat has this time.
    Alive(u64),
    Resolved(Resolution),
}

from_response!(Challenged {
    Response::Alive(at_ms) => Self::Alive(at_ms),
    Response::Resolved { has_committed } => Self::Resolved(Resolution { has_committed }),
});

pub(crate) struct IsStillHeld(pub(crate) bool);

from_response!(IsStillHeld {
    Response::IsHeld(is_held) => Self(is_held),
});

/// The state and the keys of a range that has paused.
pub(crate) struct Paused(pub(crate) Version, pub(crate) Bounds);

from_response!(Paused {
    Response::HasPaused(version, bounds) => Self(version, bounds),
});

pub(crate) enum Pinned {
    /// The attempts whose locks in the pinned state hold changes, with their commit keys.
    Holders(Vec<(Attempt, Bytes)>),
    /// Nothing was pinned.
    PauseEnded,
}

from_response!(Pinned {
    Response::Pinned(holders) => Self::Holders(holders),
    Response::Aborted { .. } => Self::PauseEnded,
});

from_response!(Taken {
    Response::Taken(taken) => taken,
});

/// This many messages of a shipment have arrived. The next must not start before the horizon.
pub(crate) struct Delivered {
    pub(crate) count: u64,
    pub(crate) horizon_ms: u64,
}

from_response!(Delivered {
    Response::Delivered { count, horizon_ms } => Self { count, horizon_ms },
});

pub(crate) struct FailureList {
    /// Keys, names and failed commands.
    pub(crate) items: Vec<(Bytes, Bytes, Failed)>,
    /// The start of the next range, if this one has no more.
    pub(crate) next: Option<Bytes>,
}

from_response!(FailureList {
    Response::Failures { items, next } => Self { items, next },
});

pub(crate) enum Watched {
    /// The result of the query, and the state that it comes from.
    Result(Result<Bytes, StepError>, Version),
    /// The query is taking too long.
    Expired(StepError),
}

from_response!(Watched {
    Response::Watched(result, version) => Self::Result(result, version),
    Response::Finished(Err(error)) => Self::Expired(error),
});
