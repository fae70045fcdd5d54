//! A transaction's use of its caller's ID.

use bytes::Bytes;

use super::call::NO_TIME;
use super::link::{Link, RETRY_MS, Route};
use crate::codec::{Encoding, fingerprint};
use crate::error::Failure;
use crate::limits::CLOCK_SKEW_MS_MAX;
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::reply::Decision;
use crate::wire::{
    Attempt, CallerId, Class, Commit, Draft, Fault, Part, Step, StepError, Typed, Verdict, request,
};

/// The verdict that a commit stores.
pub(super) enum Stored {
    /// The replies of the steps.
    Replies,
    /// The result of a closure, unless that is a failure.
    Fixed(Option<Draft>),
}

pub(super) struct Receipt {
    pub(super) id: CallerId,
    /// That of the commands. A closure has none, because its commands depend on its reads.
    pub(super) fingerprint: Option<u64>,
    /// The key at which every repetition looks first.
    pub(super) key: Bytes,
    /// The receipt under `key` names the commit key.
    pub(super) is_bound: bool,
    pub(super) stored: Stored,
}

impl Receipt {
    /// `steps` have the caller's order.
    pub(super) fn of_steps(id: RequestId, steps: &[Step]) -> Self {
        let key = steps.iter().map(|step| &step.key).max().cloned().unwrap_or_default();
        let fingerprint = fingerprint(steps.iter().map(|step| &step.input[..]));
        Self {
            id: CallerId::new(id, steps),
            fingerprint,
            key,
            is_bound: false,
            stored: Stored::Replies,
        }
    }

    /// All repetitions must have the same `key`. Without one, the ID chooses it, so that the keys
    /// of the closure may differ between them.
    pub(super) fn of_closure(id: RequestId, key: Option<Bytes>, draft: Option<Draft>) -> Self {
        let key = key.unwrap_or_else(|| id.unique_bytes().to_vec().into());
        let (id, stored) = (CallerId::new(id, &[]), Stored::Fixed(draft));
        Self { id, fingerprint: None, key, is_bound: false, stored }
    }

    /// Returns the request that must succeed before a commit at this key, if there is one.
    pub(super) fn binding(&self, commit_key: &Bytes) -> Option<Typed<Decision>> {
        let is_needed =
            !self.is_bound && self.key != commit_key && !Plant::ReceiptAtCommitKey.is_enabled();
        is_needed.then(|| {
            let (key, commit_key) = (self.key.clone(), commit_key.clone());
            Typed::from(request::Bind { key, id: self.id, commit_key })
                .with_fingerprint(self.fingerprint)
        })
    }

    /// Refuses an ID by the agreed time, and never by this node's own clock. A range would accept
    /// an old ID until its first receipt expires, so tests would miss the mistake.
    pub(super) async fn check_time(&self, link: &Link) -> Result<(), Failure> {
        let Some(id_ms) = self.id.request.unix_ms() else { return await_time(link).await };
        while id_ms > link.shared().unix_ms + CLOCK_SKEW_MS_MAX {
            if link.shared().is_time_agreed {
                let cause = "its time is over a minute ahead of the nodes' clocks";
                return Err(Failure::InvalidId(cause.to_owned()));
            }
            link.sleep(RETRY_MS, NO_TIME).await?;
        }
        let shared = link.shared();
        let age_ms = shared.unix_ms.saturating_sub(id_ms + CLOCK_SKEW_MS_MAX);
        if age_ms > shared.expiry_age_ms() { Err(Failure::Expired) } else { Ok(()) }
    }

    /// Returns the verdict of the ID if it has one, because a repeated request may fail after its
    /// first run has succeeded. Otherwise returns `error`, which becomes the verdict if it
    /// [can](is_verdict).
    pub(super) async fn reject(&self, link: &Link, error: StepError) -> Result<Verdict, Failure> {
        let encoding = self.fingerprint.map_or(Encoding::POSITIONAL, |_| Encoding::Named);
        let route =
            Route { class: Class::of_input(encoding == Encoding::Named, 0, true), is_logged: true };
        let mut key = self.key.clone();
        loop {
            let request: Typed<_> = match is_verdict(&error) {
                true => request::Reject { key, id: self.id, error: error.clone() }.into(),
                false => self.lookup(key).into(),
            };
            match link.call(route, request.with_fingerprint(self.fingerprint)).await? {
                Decision::CommitsAt(commit_key) => key = commit_key,
                Decision::Finished(Ok(_)) => return Ok(Err(error)),
                Decision::Recorded(verdict) => return verdict,
                _ => return Err(Failure::unexpected_reply()),
            }
        }
    }

    /// Returns an empty commit, which reports the receipt under `key` and stores none.
    fn lookup(&self, key: Bytes) -> Part {
        let receipt = Some((self.id, None));
        let commit = Some(Commit { holds_locks: false, is_recorded: false, receipt });
        Part { attempt: Attempt::default(), commit_key: key, claims: Vec::new(), commit }
    }
}

/// An ID without a time gets that of its batch, so that must be the agreed one.
async fn await_time(link: &Link) -> Result<(), Failure> {
    while !link.shared().is_time_agreed {
        link.sleep(RETRY_MS, NO_TIME).await?;
    }
    if link.shared().has_old_peers {
        let cause = "a node runs release 0.1.4, which needs a request ID with a time";
        return Err(Failure::TooNew(cause.to_owned()));
    }
    Ok(())
}

/// Returns whether an error may become the verdict of an ID. One that asks the caller to retry
/// later may not.
pub(super) fn is_verdict(error: &StepError) -> bool {
    match error.fault {
        Fault::Rejected(_) | Fault::Malformed(_) | Fault::Panicked(_) | Fault::TooLarge(_) => true,
        Fault::Backlog(_) | Fault::NoTime | Fault::TooNew(_) => false,
    }
}
