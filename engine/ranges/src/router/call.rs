//! Repeats one call through redirects, refusals, the pause of a snapshot and the lack of a time.

use std::borrow::Cow;

use bytes::Bytes;

use super::link::{Call, Event, Link, Payload, RETRY_MS, Route, Wait, is_outage};
use super::waiting::{PAUSE_MS_MAX, timeout_ms};
use crate::counters::Count;
use crate::error::Failure;
use crate::limits::{ENTRY_BYTES_MAX, check_size};
use crate::wire::reply::Reply;
use crate::wire::{self, Attempt, Holder, Received, Request, Response, Typed, request};

/// This many redirects are followed without a pause. More mean that the key is in transit.
const PROMPT_REDIRECTS: u64 = 3;
/// A pause that began this long ago by the wall clock has ended, whatever the clocks' difference.
const PAUSE_AGE_MS_MAX: u64 = 20_000;
/// The cause of a timeout.
pub(super) const NO_TIME: &str = "no majority of the nodes agrees on the time; check NTP";

/// A request has had no effect, because forwarding has found no working leader for its range.
pub(super) struct RangeDown;

impl From<RangeDown> for Failure {
    fn from(RangeDown: RangeDown) -> Self {
        Self::Unavailable("the range has no leader".to_owned())
    }
}

/// What a call does if its range is down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfDown {
    Wait,
    GiveUp,
}

impl Link {
    /// Has all later batches carry a time.
    pub(super) async fn use_time(&self) -> Result<(), Failure> {
        self.shared().uses_time = true;
        while self.shared().time_ms.is_none() {
            self.sleep(RETRY_MS, NO_TIME).await?;
        }
        Ok(())
    }

    /// Prepares the repetition of a request that needs the log's time. A query cannot raise it.
    async fn provide_time(&self, route: Route, key: &Bytes) -> Result<(), Failure> {
        self.use_time().await?;
        if route.is_logged {
            return Ok(());
        }
        match self.call(Route::INTERNAL, request::Tick { key: key.clone() }).await {
            Err(Failure::Uncertain) => Err(Failure::Unavailable("its range did not reply".into())),
            result => result,
        }
    }

    /// Has the owner of the request's first key serve it once. Only after a failure that
    /// [may have been applied](Failure::may_have_been_applied) is its effect unknown.
    pub(super) async fn call<R: Reply>(
        &self,
        route: Route,
        request: impl Into<Typed<R>>,
    ) -> Result<R, Failure> {
        R::decode(self.send(route, request.into().into(), IfDown::Wait).await??)
    }

    /// Like [`Link::call`], with a choice for a range that is down.
    pub(super) async fn try_call<R: Reply>(
        &self,
        route: Route,
        request: impl Into<Typed<R>>,
        if_down: IfDown,
    ) -> Result<Result<R, RangeDown>, Failure> {
        match self.send(route, request.into().into(), if_down).await? {
            Ok(response) => R::decode(response).map(Ok),
            Err(RangeDown) => Ok(Err(RangeDown)),
        }
    }

    /// Makes several [calls](Link::call) at once.
    pub(super) async fn call_all<R: Reply + 'static>(
        &self,
        route: Route,
        requests: Vec<impl Into<Typed<R>> + 'static>,
    ) -> Vec<Result<R, Failure>> {
        let call = |request| {
            let link = self.clone();
            async move { link.call(route, request).await }
        };
        self.join(requests.into_iter().map(call).collect()).await
    }

    async fn send(
        &self,
        route: Route,
        request: Request,
        if_down: IfDown,
    ) -> Result<Result<Response, RangeDown>, Failure> {
        let key = request.key().cloned().unwrap_or_default();
        let encoded = Bytes::from(wire::encode(&request));
        let is_snapshot = matches!(request, Request::Pause(_));
        drop(request);
        check_size("the request with its replies", encoded.len(), ENTRY_BYTES_MAX)
            .map_err(Failure::TooLarge)?;
        while route.is_logged && !self.shared().has_reached_cluster {
            self.sleep(RETRY_MS, "this node has not reached the others since its start").await?;
        }
        let (mut redirects, mut cause) = (0, Cow::from("its range did not reply"));
        let (mut pause, mut has_ticked) = (None, false);
        loop {
            let payload = Payload::Encoded { key: key.clone(), request: encoded.clone() };
            let call = Call { route, payload, was_redirected: redirects > 0, has_ticked };
            let pause_ms = match self.suspend(Wait::Call(call)).await {
                Event::Response(Received::Other(response))
                    if matches!(*response, Response::Moved) =>
                {
                    self.shared().counters.add(Count::Redirects);
                    redirects += 1;
                    u64::saturating_sub(redirects, PROMPT_REDIRECTS).min(RETRY_MS)
                }
                Event::Response(response) => match response.into() {
                    Response::Paused(holder) => {
                        cause = "a snapshot has paused its range".into();
                        let ms = Box::pin(self.meet_pause(&key, holder, &mut pause)).await?;
                        // Writers get the range first.
                        if is_snapshot { ms + 4 * self.commit_ms() + 1 } else { ms }
                    }
                    response if response.needs_time() => {
                        Box::pin(self.provide_time(route, &key)).await?;
                        if std::mem::replace(&mut has_ticked, true) { RETRY_MS } else { 0 }
                    }
                    response => return Ok(Ok(response)),
                },
                Event::Refused(error) if if_down == IfDown::GiveUp && is_outage(&error) => {
                    return Ok(Err(RangeDown));
                }
                Event::Refused(error) => {
                    cause = error.to_string().into();
                    RETRY_MS
                }
                Event::Failed(failure) => return Err(failure),
                Event::TimedOut => return Err(Failure::Unavailable(cause.into_owned())),
                Event::Ready | Event::Outcome(_) | Event::Answers(_) => 0,
            };
            self.sleep(pause_ms, &cause).await?;
        }
    }

    /// Returns how long to wait for a snapshot's pause, and ends one that has timed out. `seen` has
    /// its holder, and when the call first met it.
    async fn meet_pause(
        &self,
        key: &Bytes,
        holder: Holder,
        seen: &mut Option<(Attempt, u64)>,
    ) -> Result<u64, Failure> {
        let (attempt, now_ms, unix_ms) = (holder.attempt, self.now_ms(), self.shared().unix_ms);
        seen.take_if(|(earlier, _)| *earlier != attempt);
        let waited_ms = now_ms - seen.get_or_insert((attempt, now_ms)).1;
        if waited_ms > timeout_ms(&holder) || unix_ms > holder.locked_ms + PAUSE_AGE_MS_MAX {
            let request = request::UnlockAll { key: key.clone(), attempt, has_committed: false };
            self.shared().counters.add(Count::ResolvedLocks);
            return match self.call(Route::INTERNAL, request).await {
                // The request itself has had no effect.
                Ok(()) | Err(Failure::Uncertain) => Ok(1),
                Err(failure) => Err(failure),
            };
        }
        Ok((waited_ms / 4).min(PAUSE_MS_MAX))
    }
}
