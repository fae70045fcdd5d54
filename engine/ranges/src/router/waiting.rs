//! Waits for a locked key, and ends the locks of a holder that shows no sign of life.

use bytes::Bytes;

use super::call::{IfDown, RangeDown};
use super::link::{LOCKED, Link, Route};
use crate::counters::Count;
use crate::error::Failure;
use crate::plant::Plant;
use crate::wire::reply::{Challenged, IsStillHeld};
use crate::wire::{Attempt, Conflict, Holder, request};

/// A waiter challenges a holder after this long. Each abort doubles the time of the next attempt.
const LOCK_TIMEOUT_MS: u64 = 1000;
const DOUBLINGS_MAX: u32 = 4;
/// The waiter with the reservation asks this often without a pause.
const PROMPT_POLLS: u64 = 8;
pub(super) const PAUSE_MS_MAX: u64 = 16;
/// A poll logs the request again, so a large one waits longer.
const POLL_BYTES_PER_MS: usize = 16 << 10;
/// A waiter logs its request this often, to keep its reservation.
const RENEWAL_MS: u64 = 300;
/// An attempt that holds higher keys waits for one holder for this many commits, and in all for
/// three times as long.
const OUT_OF_ORDER_COMMITS: u64 = 8;
const OUT_OF_ORDER_MS_MIN: u64 = 25;

/// A holder, as a waiter has seen it.
struct Seen {
    attempt: Attempt,
    first_seen_ms: u64,
    /// The time in its latest heartbeat, and when the waiter has learned of that.
    heartbeat: Option<(u64, u64)>,
}

/// The wait of an attempt for one key.
pub(super) struct Waiter {
    link: Link,
    key: Bytes,
    attempt: Attempt,
    began_ms: u64,
    polls: u64,
    holder: Option<Seen>,
}

impl Waiter {
    pub(super) fn new(link: &Link, key: Bytes, attempt: Attempt) -> Self {
        let began_ms = link.shared().now_ms;
        Self { link: link.clone(), key, attempt, began_ms, polls: 0, holder: None }
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    /// Waits for this router's older attempts that want the key. Returns whether there were any.
    pub(super) async fn await_turn(&mut self) -> Result<bool, Failure> {
        let has_waited = self.link.await_turn(Some(&self.key), self.attempt).await?;
        if has_waited {
            self.polls = 0;
        }
        Ok(has_waited)
    }

    /// Returns when it is time to log the request again, which has `bytes`.
    pub(super) async fn pause(&mut self, conflict: Conflict, bytes: usize) -> Result<(), Failure> {
        self.polls += 1;
        let prompt_polls = if conflict.is_next { PROMPT_POLLS } else { 1 };
        let pause_ms = self.polls.saturating_sub(prompt_polls).min(PAUSE_MS_MAX);
        let size_ms = (bytes / POLL_BYTES_PER_MS) as u64;
        let Some(holder) = conflict.holder else {
            return self.link.sleep(pause_ms + size_ms, LOCKED).await;
        };
        if self.is_overdue(&holder) {
            return self.challenge(holder).await;
        }
        if pause_ms + size_ms == 0 {
            return Ok(());
        }
        let until_ms = self.link.shared().now_ms + RENEWAL_MS;
        while self.is_still_held(&holder, pause_ms).await? && self.link.shared().now_ms < until_ms {
        }
        Ok(())
    }

    /// The pause of an attempt that holds higher keys, for which the holder may be waiting. Returns
    /// false instead if it has waited long enough.
    pub(super) async fn pause_out_of_order(
        &mut self,
        holder: Option<&Holder>,
    ) -> Result<bool, Failure> {
        let seen_ms = holder.map_or(self.began_ms, |holder| self.note(holder).first_seen_ms);
        let (now_ms, commit_ms) = (self.link.now_ms(), self.link.commit_ms());
        let limit_ms = (OUT_OF_ORDER_COMMITS * commit_ms).max(OUT_OF_ORDER_MS_MIN);
        if now_ms - seen_ms > limit_ms || now_ms - self.began_ms > 3 * limit_ms {
            return Ok(false);
        }
        self.polls += 1;
        self.link.sleep(u64::from(self.polls > PROMPT_POLLS), LOCKED).await.map(|()| true)
    }

    /// Returns once `holder` has no lock on the key.
    pub(super) async fn outlast(&mut self, holder: Holder) -> Result<(), Failure> {
        for pause_ms in 0.. {
            if self.is_overdue(&holder) {
                self.challenge(holder.clone()).await?;
            }
            if !self.is_still_held(&holder, PAUSE_MS_MAX.min(pause_ms)).await? {
                break;
            }
        }
        Ok(())
    }

    /// Pauses, and then asks without the log.
    async fn is_still_held(&self, holder: &Holder, pause_ms: u64) -> Result<bool, Failure> {
        self.link.sleep(pause_ms.max(1), LOCKED).await?;
        let request = request::IsHeld { key: self.key.clone(), attempt: holder.attempt };
        match self.link.try_call(Route::UNLOGGED, request, IfDown::GiveUp).await {
            Ok(Ok(IsStillHeld(is_held))) => Ok(is_held),
            Ok(Err(RangeDown)) => Ok(false),
            Err(Failure::Unavailable(_)) => Err(Failure::Unavailable(LOCKED.to_owned())),
            Err(failure) => Err(failure),
        }
    }

    fn note(&mut self, holder: &Holder) -> &mut Seen {
        let (attempt, first_seen_ms) = (holder.attempt, self.link.now_ms());
        self.holder.take_if(|seen| seen.attempt != attempt);
        self.holder.get_or_insert(Seen { attempt, first_seen_ms, heartbeat: None })
    }

    /// A lock times out by either clock, and a heartbeat only by the waiter's.
    fn is_overdue(&mut self, holder: &Holder) -> bool {
        let (now_ms, unix_ms) = (self.link.now_ms(), self.link.shared().unix_ms);
        let age_ms = match self.note(holder) {
            Seen { heartbeat: Some((_, learned_ms)), .. } => now_ms - *learned_ms,
            seen => unix_ms.saturating_sub(holder.locked_ms).max(now_ms - seen.first_seen_ms),
        };
        age_ms > timeout_ms(holder)
    }

    async fn challenge(&mut self, holder: Holder) -> Result<(), Failure> {
        let seen_ms = self.note(&holder).heartbeat.map_or(0, |(at_ms, _)| at_ms);
        let alive = release_unless_alive(&self.link, self.key.clone(), &holder, seen_ms).await?;
        if let Some(at_ms) = alive {
            let now_ms = self.link.now_ms();
            self.note(&holder).heartbeat = Some((at_ms, now_ms));
        }
        Ok(())
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.link.leave_line(Some(&self.key), self.attempt);
    }
}

/// Returns the time for which others leave a holder alone.
pub(super) fn timeout_ms(holder: &Holder) -> u64 {
    LOCK_TIMEOUT_MS << holder.attempt.aborts.min(DOUBLINGS_MAX)
}

/// Returns the time of a holder's heartbeat after the one at `seen_ms`. Without one, aborts the
/// holder unless it has committed, and ends its locks in the range of `key`.
pub(super) async fn release_unless_alive(
    link: &Link,
    key: Bytes,
    holder: &Holder,
    seen_ms: u64,
) -> Result<Option<u64>, Failure> {
    let (attempt, commit_key, mut has_committed) =
        (holder.attempt, holder.commit_key.clone(), false);
    if !Plant::StaleLockDropped.is_enabled() {
        let request = request::Challenge { key: commit_key, attempt, seen_ms };
        match link.try_call(Route::INTERNAL, request, IfDown::GiveUp).await? {
            Ok(Challenged::Alive(at_ms)) => return Ok(Some(at_ms)),
            Ok(Challenged::Resolved(resolution)) => has_committed = resolution.has_committed,
            // The holder may have met this outage too, and released the lock.
            Err(RangeDown) => return link.sleep(PAUSE_MS_MAX, LOCKED).await.map(|()| None),
        }
    }
    release_all(link, key, attempt, has_committed).await.map(|()| None)
}

/// Ends the locks of another request's resolved attempt in the range of `key`.
pub(super) async fn release_all(
    link: &Link,
    key: Bytes,
    attempt: Attempt,
    has_committed: bool,
) -> Result<(), Failure> {
    link.shared().counters.add(Count::ResolvedLocks);
    link.call(Route::INTERNAL, request::UnlockAll { key, attempt, has_committed }).await
}
