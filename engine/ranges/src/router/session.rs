//! The router's part in [`Client::transact`](crate::Client::transact).
//!
//! The closure runs on its caller's thread, so one call of `transact` is several operations: reads,
//! a commit and, if that finds a read stale, a *hold* that locks the keys for the next run.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::claims::Claims;
use super::link::{LOCKED, Link};
use super::receipt::Receipt;
use super::transaction::{Ending, Held, Transaction};
use super::{Completion, Output};
use crate::request_id::RequestId;
use crate::sync::lock;
use crate::wire::{Class, Draft};

/// A hold looks this often whether its closure has ended.
const HOLD_POLL_MS: u64 = 50;
/// A closure that takes longer loses its locks.
const HOLD_MS_MAX: u64 = 10_000;

/// The state that the operations of one call share.
#[derive(Debug, Default)]
pub(crate) struct Session(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The monotonic times of its first and its latest operation.
    times_ms: Option<(u64, u64)>,
    /// The commit key of its latest attempt, to which its request ID may be bound.
    commit_key: Option<Bytes>,
    held: Option<Held>,
    /// A remote client has lost the outcome of a commit under the caller's ID.
    is_in_doubt: bool,
}

impl Session {
    pub(crate) fn elapsed(&self) -> Duration {
        Duration::from_millis(lock(&self.0).times_ms.map_or(0, |(first, last)| last - first))
    }

    /// Returns when the call began.
    pub(crate) fn note_time(&self, now_ms: u64) -> u64 {
        let state = &mut *lock(&self.0);
        let (first_ms, last_ms) = state.times_ms.get_or_insert((now_ms, now_ms));
        *last_ms = now_ms.max(*last_ms);
        // Its operations may run on several shards.
        now_ms.min(*first_ms)
    }

    pub(crate) fn note_doubt(&self) {
        lock(&self.0).is_in_doubt = true;
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        lock(&self.0).is_in_doubt
    }

    pub(super) fn holds_locks(&self) -> bool {
        lock(&self.0).held.is_some()
    }
}

/// The operation after a run of a closure.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) session: Arc<Session>,
    pub(crate) claims: Claims,
    pub(crate) class: Class,
    pub(crate) goal: Goal,
}

#[derive(Debug)]
pub(crate) enum Goal {
    /// With a caller's ID, the key of its receipt unless the ID chooses that, and the verdict to
    /// store if there is one.
    Commit(Option<(RequestId, Option<Bytes>, Option<Draft>)>),
    Hold,
}

pub(super) async fn run(link: Link, Submission { session, claims, class, goal }: Submission) {
    let began_ms = session.note_time(link.now_ms());
    let (commit_key, held) = {
        let state = &mut *lock(&session.0);
        (state.commit_key.take(), state.held.take())
    };
    let mut transaction = match goal {
        Goal::Commit(id) => {
            let receipt = id.map(|(id, key, draft)| Receipt::of_closure(id, key, draft));
            Transaction::of_closure(&link, claims, receipt, class, commit_key)
        }
        Goal::Hold => {
            Transaction::of_closure(&link, claims, None, class, commit_key).only_locking()
        }
    };
    transaction.continue_from(began_ms, held);
    let result = transaction.run().await;
    let until_ms = (link.now_ms() + HOLD_MS_MAX).min(link.shared().deadline_ms);
    let held = matches!(result, Ok(Ending::Locked(_))).then(|| transaction.held());
    let attempt = held.as_ref().map(Held::attempt);
    session.note_time(link.now_ms());
    {
        let state = &mut *lock(&session.0);
        (state.commit_key, state.held) = (Some(transaction.commit_key().clone()), held);
    }
    link.complete(Completion::new(result.map(|ending| match ending {
        Ending::Committed(_) => Output::Replies(Vec::new()),
        Ending::Locked(replies) => Output::Replies(replies),
        Ending::Recorded(replies) => Output::Recorded(replies),
        Ending::Stale(key) => Output::Stale(key),
    })));
    if attempt.is_some() {
        let is_own = |held: &Held| Some(held.attempt()) == attempt;
        while Arc::strong_count(&session) > 1
            && link.now_ms() < until_ms
            && lock(&session.0).held.as_ref().is_some_and(is_own)
            && link.sleep(HOLD_POLL_MS, LOCKED).await.is_ok()
        {}
        // Otherwise the commit has taken the locks over.
        if lock(&session.0).held.take_if(|held| is_own(held)).is_none() {
            return;
        }
    }
    // After a failure, the next waiter for each key releases its lock.
    let _ = transaction.clean_up().await;
}
