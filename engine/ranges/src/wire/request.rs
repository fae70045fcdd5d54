//! The requests in a batch. Each is routed by its first key, and names the type of its reply.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::reply::{
    Challenged, Cleared, Decision, Delivered, FailureList, Handled, IsStillHeld, NextPath,
    OrLocked, Paused, Pinned, RangeEnd, ReadResult, Resolution, Scanned, Watched,
};
use super::{
    Attempt, CallerId, Claim, Message, Part, Run, Shipment, Step, StepError, Taken, Verdict,
    Version,
};
use crate::bounds::KeyRange;
use crate::keys::Space;

/// A request whose reply is an `R`.
pub(crate) struct Typed<R>(Request, PhantomData<R>);

impl<R> Typed<R> {
    fn new(request: Request) -> Self {
        Self(request, PhantomData)
    }

    pub(crate) fn key(&self) -> Option<&Bytes> {
        self.0.key()
    }

    /// Has a scan or [`Queries`] served as if no key were locked.
    pub(crate) fn ignoring_locks(self) -> Self {
        Self::new(Request::Unlocked(Box::new(self.0)))
    }

    /// Gives a request with a caller's ID the fingerprint of its commands, if they have one.
    pub(crate) fn with_fingerprint(self, fingerprint: Option<u64>) -> Self {
        let Some(fingerprint) = fingerprint else { return self };
        Self::new(Compared { fingerprint, request: Box::new(self.0) }.into())
    }
}

impl<R> From<Typed<R>> for Request {
    fn from(typed: Typed<R>) -> Self {
        typed.0
    }
}

/// Declares [`Request`] with a variant for each type, and the reply of those that name one.
macro_rules! requests {
    ($($name:ident $(-> $reply:ty)?,)*) => {
        /// The encoding of all requests.
        #[derive(Debug, Serialize, Deserialize)]
        pub(crate) enum Request {
            $($name($name),)*
        }

        $(
            impl From<$name> for Request {
                fn from(request: $name) -> Self {
                    Self::$name(request)
                }
            }

            $(
                impl From<$name> for Typed<$reply> {
                    fn from(request: $name) -> Self {
                        Self::new(request.into())
                    }
                }
            )?
        )*
    };
}

requests! {
    Run -> Decision,
    Scan -> Scanned,
    Resolve -> Resolution,
    Unlock -> Handled,
    Forget -> (),
    Reject -> Decision,
    UnlockAll -> (),
    // This request and all later ones need format 3.
    Clear -> Cleared,
    Stream -> Scanned,
    Part -> Decision,
    Read -> OrLocked<ReadResult>,
    Unlocked,
    IsHeld -> IsStillHeld,
    UnlockSpans -> RangeEnd,
    Heartbeat -> (),
    Challenge -> Challenged,
    Bind -> Decision,
    Pause -> Paused,
    Pin -> Pinned,
    Tick -> (),
    Fire -> OrLocked<()>,
    Take -> Taken,
    Deliver -> OrLocked<Delivered>,
    Settle -> Handled,
    Failures -> FailureList,
    Discard -> (),
    Watch -> OrLocked<Watched>,
    // These two need format 5.
    Compared,
    Rewrite -> NextPath,
}

impl Request {
    pub(crate) fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Run(run) => run.steps.first().map(|step| &step.key),
            Self::Part(part) if part.commit.is_some() => Some(&part.commit_key),
            Self::Part(Part { claims, .. }) | Self::Read(Read { claims, .. }) => {
                claims.first().map(|claim| &claim.key)
            }
            Self::Unlocked(request) | Self::Compared(Compared { request, .. }) => request.key(),
            Self::Scan(Scan { range, .. })
            | Self::Clear(Clear { range })
            | Self::UnlockSpans(UnlockSpans { range, .. })
            | Self::Failures(Failures { range }) => Some(range.start()),
            Self::Deliver(Deliver { shipment, .. }) => Some(&shipment.target),
            Self::Stream(Stream { range, last_range, .. }) => {
                last_range.as_ref().or(Some(range.start()))
            }
            Self::Unlock(Unlock { keys, .. })
            | Self::Take(Take { senders: keys, .. })
            | Self::Settle(Settle { senders: keys, .. }) => keys.first(),
            Self::Resolve(Resolve { key, .. })
            | Self::Forget(Forget { key, .. })
            | Self::Reject(Reject { key, .. })
            | Self::UnlockAll(UnlockAll { key, .. })
            | Self::IsHeld(IsHeld { key, .. })
            | Self::Heartbeat(Heartbeat { key, .. })
            | Self::Challenge(Challenge { key, .. })
            | Self::Bind(Bind { key, .. })
            | Self::Pause(Pause { key, .. })
            | Self::Tick(Tick { key })
            | Self::Fire(Fire { key, .. })
            | Self::Discard(Discard { key, .. })
            | Self::Watch(Watch { key, .. })
            | Self::Rewrite(Rewrite { key, .. })
            | Self::Pin(Pin { key, .. }) => Some(key),
        }
    }
}

/// Never logged. Has no effect, and gets a reply if the range of its key is up.
pub(crate) struct Ping(pub(crate) Bytes);

impl From<Ping> for Typed<()> {
    /// It travels as a scan of no keys.
    fn from(Ping(key): Ping) -> Self {
        let range = KeyRange::new(key.clone(), Some(key));
        Self::new(Scan { range, query: Bytes::new(), limit: 0 }.into())
    }
}

/// Never logged. Runs steps in one range, and discards their changes.
pub(crate) struct Queries {
    pub(crate) attempt: Attempt,
    /// In ascending order of key.
    pub(crate) steps: Vec<Step>,
}

impl From<Queries> for Typed<OrLocked<Verdict>> {
    fn from(Queries { attempt, steps }: Queries) -> Self {
        Self::new(Run::alone(attempt, steps).into())
    }
}

/// Never logged. See [`Typed::ignoring_locks`].
type Unlocked = Box<Request>;

/// Never logged. Runs a query on the first keys of `range`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) range: KeyRange,
    pub(crate) query: Bytes,
    pub(crate) limit: usize,
}

/// At an attempt's commit key: aborts it unless it has committed. Unlogged, it only asks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Resolve {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// Ends an attempt's locks and reservations, for as many sorted keys as the range owns.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unlock {
    pub(crate) keys: Vec<Bytes>,
    pub(crate) attempt: Attempt,
    pub(crate) has_committed: bool,
}

/// At an attempt's commit key: deletes the record of its commit, once it has no locks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forget {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// At a request's last key: makes an error the outcome of its ID, unless that has one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reject {
    pub(crate) key: Bytes,
    pub(crate) id: CallerId,
    pub(crate) error: StepError,
}

/// Ends all locks of a resolved attempt in the range of `key`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UnlockAll {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
    pub(crate) has_committed: bool,
}

/// Deletes keys, up to the end of the range or its first locked key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Clear {
    pub(crate) range: KeyRange,
}

/// Like `Scan`, but the service may skip keys, and a failure names its key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stream {
    pub(crate) range: KeyRange,
    pub(crate) query: Bytes,
    pub(crate) limit: usize,
    /// Set for descending order: a key of the range that seems to have the last keys.
    pub(crate) last_range: Option<Bytes>,
}

/// Never logged. Runs claims without locks, and tells whether their keys were written `since`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) claims: Vec<Claim>,
    pub(crate) since: Option<Version>,
}

/// Never logged. Asks whether an attempt has a lock that covers `key`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IsHeld {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// Ends an attempt's locks on the spans that overlap `range`, as far as the range owns that.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UnlockSpans {
    pub(crate) range: KeyRange,
    pub(crate) attempt: Attempt,
}

/// At an attempt's commit key: records that its router is alive.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// Like `Resolve`, unless the attempt has a recent heartbeat after the one at `seen_ms`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Challenge {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
    pub(crate) seen_ms: u64,
}

/// At a request's last key: makes all attempts with this ID commit at one other key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Bind {
    pub(crate) key: Bytes,
    pub(crate) id: CallerId,
    pub(crate) commit_key: Bytes,
}

/// Keeps the range of `key` from committing, until a `Pin` or an `UnlockAll` of this attempt.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// Ends a pause, and has each replica keep its state below `end` for a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub(crate) key: Bytes,
    pub(crate) end: Option<Bytes>,
    pub(crate) attempt: Attempt,
    pub(crate) life_ms: u64,
}

/// Does nothing, so that its batch only raises the log's time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub(crate) key: Bytes,
}

/// Runs the earliest timer of a key, if it is due. The attempt may reserve the key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Fire {
    pub(crate) key: Bytes,
    pub(crate) attempt: Attempt,
}

/// Marks about `bytes` of messages for a shipment, for as many sorted senders as fit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Take {
    pub(crate) senders: Vec<Bytes>,
    pub(crate) shipment: Shipment,
    pub(crate) bytes: u64,
}

/// At the target: runs the messages of a shipment once. Without any, it ends the shipment.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Deliver {
    pub(crate) shipment: Shipment,
    pub(crate) messages: Vec<Message>,
}

/// Deletes the delivered messages of a shipment and unmarks the others, for as many sorted
/// senders as the range owns.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Settle {
    pub(crate) senders: Vec<Bytes>,
    pub(crate) shipment: Shipment,
    pub(crate) delivered: u64,
}

/// Never logged. Lists failed commands.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failures {
    pub(crate) range: KeyRange,
}

/// Deletes a failed command.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Discard {
    pub(crate) key: Bytes,
    pub(crate) name: Bytes,
}

/// Never logged. Replies with the range's version, and the result of the query if any.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Watch {
    pub(crate) key: Bytes,
    pub(crate) query: Option<Bytes>,
}

/// A request whose caller's ID is refused if its receipt has another fingerprint.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Compared {
    pub(crate) fingerprint: u64,
    pub(crate) request: Box<Request>,
}

/// Gives names to some timers or failed commands, from the item with this key and name on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Rewrite {
    pub(crate) space: Space,
    pub(crate) key: Bytes,
    pub(crate) name: Bytes,
}
