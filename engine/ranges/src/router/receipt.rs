//! A transaction's use of its caller's ID.

use bytes::Bytes;

use super::link::{Link, Route};
use crate::error::Failure;
use crate::limits::CLOCK_SKEW_MS_MAX;
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::{CallerId, Draft, Request, Response, Step, StepError, Verdict};

/// The verdict that a commit stores.
pub(super) enum Stored {
    /// The replies of the steps.
    Replies,
    /// The result of a closure, unless that is a failure.
    Fixed(Option<Draft>),
}

pub(super) struct Receipt {
    pub(super) id: CallerId,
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
        Self { id: CallerId::new(id, steps), key, is_bound: false, stored: Stored::Replies }
    }

    /// The keys of a closure may differ between repetitions, so the ID chooses the key.
    pub(super) fn of_closure(id: RequestId, draft: Option<Draft>) -> Self {
        let key = id.unique_bytes().to_vec().into();
        Self { id: CallerId::new(id, &[]), key, is_bound: false, stored: Stored::Fixed(draft) }
    }

    /// Returns the request that must succeed before a commit at this key, if there is one.
    pub(super) fn binding(&self, commit_key: &Bytes) -> Option<Request> {
        let is_needed =
            !self.is_bound && self.key != commit_key && !Plant::ReceiptAtCommitKey.is_enabled();
        is_needed.then(|| Request::Bind {
            key: self.key.clone(),
            id: self.id,
            commit_key: commit_key.clone(),
        })
    }

    /// A range would accept an old ID until its first receipt expires, so tests would miss the
    /// mistake.
    pub(super) fn check_time(&self, link: &Link) -> Result<(), Failure> {
        let (shared, id_ms) = (link.shared(), self.id.request.unix_ms());
        if id_ms > shared.unix_ms + CLOCK_SKEW_MS_MAX {
            let cause = "its time is over a minute ahead of the nodes' clocks";
            return Err(Failure::InvalidId(cause.to_owned()));
        }
        let age_ms = shared.unix_ms.saturating_sub(id_ms + CLOCK_SKEW_MS_MAX);
        if age_ms > shared.expiry_age_ms() { Err(Failure::Expired) } else { Ok(()) }
    }

    /// Makes an error the verdict of the ID, unless that has one. A repeated request may fail
    /// because its first run has succeeded.
    pub(super) async fn reject(&self, link: &Link, error: StepError) -> Result<Verdict, Failure> {
        let mut key = self.key.clone();
        loop {
            let request = Request::Reject { key, id: self.id, error: error.clone() };
            match link.call(Route::INTERNAL, request).await? {
                Response::CommitsAt(commit_key) => key = commit_key,
                response => return recorded(response),
            }
        }
    }
}

/// Returns the outcome of a caller's ID.
pub(super) fn recorded(response: Response) -> Result<Verdict, Failure> {
    match response {
        Response::Recorded(verdict) => Ok(verdict),
        Response::Expired => Err(Failure::Expired),
        Response::IdReused => Err(Failure::InvalidId("it was first used with other keys".into())),
        _ => Err(Failure::unexpected_reply()),
    }
}
