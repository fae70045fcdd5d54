//! The jobs that wait for a key to change: for a new reply to a query, or until a command succeeds.

use std::sync::Weak;

use bytes::Bytes;
use engine::{GroupId, NodeId};

use super::feeds::{Alert, Listener};
use super::link::{Link, Route};
use super::receipt::Receipt;
use super::transaction::Transaction;
use super::{Completion, Output};
use crate::error::{Error, Failure};
use crate::plant::Plant;
use crate::request_id::RequestId;
use crate::wire::reply::{OrLocked, ReadResult, Reply as _, Watched};
use crate::wire::{
    self, BatchReply, Claim, Class, Fault, Mode, Request, Step, StepError, Version, request,
    verdict_digest,
};

/// A query or a command that may wait for its key.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) step: Step,
    pub(crate) class: Class,
    /// The time for each read or write.
    pub(crate) timeout_ms: u64,
    pub(crate) until: Until,
    /// For a command of a remote client. Only a success or the last rejection becomes its verdict.
    pub(crate) id: Option<RequestId>,
}

#[derive(Debug)]
pub(crate) enum Until {
    /// The query's result differs from the one with this digest.
    Differs(Option<u128>),
    /// The service accepts the command, this many milliseconds have passed, or the caller has
    /// dropped the other reference.
    Accepted(u64, Weak<()>),
}

impl Until {
    pub(super) fn presence(&self) -> Option<Weak<()>> {
        match self {
            Self::Differs(_) => None,
            Self::Accepted(_, presence) => Some(presence.clone()),
        }
    }
}

type Reply = Result<Bytes, Error<Bytes>>;

pub(super) async fn run(link: Link, waiting: Waiting) {
    match &waiting.until {
        Until::Differs(last) => {
            let reply = watch(&link, &waiting, *last).await;
            link.complete(Completion::new(reply.map(Output::Reply)));
        }
        Until::Accepted(limit_ms, _) => {
            let deadline_ms = link.deadline_ms();
            if let Err(error) = write_when_ready(&link, &waiting, *limit_ms).await {
                link.set_timeout(deadline_ms.saturating_sub(link.now_ms()).min(waiting.timeout_ms));
                let verdict = Box::pin(record(&link, &waiting, error)).await;
                link.complete(Completion::new(verdict.map(Output::Replies)));
            }
        }
    }
}

/// Makes a rejection the verdict of the command's ID, so that no other attempt can succeed later.
async fn record(
    link: &Link,
    Waiting { step, id, .. }: &Waiting,
    error: Error<Bytes>,
) -> Result<Vec<Bytes>, Error<Bytes>> {
    let (Some(id), Error::Rejected { error: rejection, .. }) = (id, &error) else {
        return Err(error);
    };
    let rejection = StepError { position: 0, fault: Fault::Rejected(rejection.clone()) };
    Ok(Receipt::of_steps(*id, std::slice::from_ref(step)).reject(link, rejection).await??)
}

/// Returns the digest of a reply or of the service's error.
pub(crate) fn digest_of(result: Result<&Bytes, &Error<Bytes>>) -> Option<u128> {
    match result {
        Ok(reply) => Some(verdict_digest(Ok(std::slice::from_ref(reply)))),
        Err(Error::Rejected { error, .. }) => {
            Some(verdict_digest(Err(&Fault::Rejected(error.clone()))))
        }
        Err(Error::Failed(_)) => None,
    }
}

async fn watch(link: &Link, waiting: &Waiting, last: Option<u128>) -> Reply {
    let Waiting { step, class, timeout_ms, .. } = waiting;
    link.set_timeout(*timeout_ms);
    let request = || request::Watch { key: step.key.clone(), query: Some(step.input.clone()) };
    let (listener, mut seen) = (Listener::new(link, &step.key), None);
    // A state in which the query has had the last reply.
    let mut known = last.and_then(|digest| link.shared().reported.get(step, digest));
    loop {
        link.set_timeout(*timeout_ms);
        let alert = listener.take_alert();
        let direct = match (alert, seen) {
            (Some(Alert { source: Some((node, changed)), .. }), Some(Version { range, index }))
                if listener.is_attached() && changed.range == range =>
            {
                let oldest = Version { range, index: index.max(changed.index) };
                Box::pin(read_directly(link, (node, oldest), *class, request())).await?
            }
            _ => None,
        };
        let watched = match direct {
            Some(watched) => OrLocked::Served(watched),
            None => link.call(Route { class: *class, is_logged: false }, request()).await?,
        };
        let (reply, version) = match watched {
            OrLocked::Served(Watched::Result(reply, version)) => {
                (reply.map_err(Error::from), Some(version))
            }
            OrLocked::Served(Watched::Expired(error)) => return Err(error.into()),
            OrLocked::Locked(_) => (Box::pin(read_locked(link, waiting)).await, None),
        };
        let Some(digest) = digest_of(reply.as_ref()) else { return reply };
        let is_new = match known.zip(version) {
            _ if Some(digest) == last => false,
            Some(versions) => may_be_written(link, &step.key, versions, alert).await?,
            None => true,
        };
        if is_new {
            version.into_iter().for_each(|it| link.shared().reported.insert(step, digest, it));
            return reply;
        }
        (seen, known) = (version, version);
        if version.is_some_and(|version| listener.attach(version)) {
            link.set_timeout(u64::MAX);
            listener.wait(u64::MAX).await?;
        }
    }
}

/// Returns false only if no entry between two states has written the key.
async fn may_be_written(
    link: &Link,
    key: &Bytes,
    (since, until): (Version, Version),
    alert: Option<Alert>,
) -> Result<bool, Failure> {
    let is_later = |other: Version| other.range != since.range || other.index > since.index;
    if since == until {
        return Ok(false);
    }
    if until.index < since.index || alert.and_then(|alert| alert.written).is_some_and(is_later) {
        return Ok(true);
    }
    let claims = vec![Claim::new(key.clone(), Mode::Shared)];
    let read = link.call(Route::UNLOGGED, request::Read { claims, since: Some(since) });
    let result = Box::pin(read).await?;
    Ok(!matches!(result, OrLocked::Served(ReadResult::Replies { is_unchanged: true, .. })))
}

/// Reads from the replica that has reported a change, which needs no confirmation of its leader.
/// Returns `None` unless that has a reply, from a state that is not older than `oldest`.
async fn read_directly(
    link: &Link,
    (node, oldest): (NodeId, Version),
    class: Class,
    request: request::Watch,
) -> Result<Option<Watched>, Failure> {
    let query = class.frame(&(link.shared().read_header(false), Request::from(request)));
    let reply = link.read_on(node, GroupId(oldest.range), query.into()).await?;
    let Some(BatchReply::Served { mut responses, .. }) =
        reply.ok().and_then(|it| wire::decode(&it))
    else {
        return Ok(None);
    };
    let watched = responses.pop().and_then(Watched::from_response);
    Ok(watched.filter(|it| matches!(it, Watched::Result(_, at) if at.index >= oldest.index)))
}

async fn read_locked(link: &Link, Waiting { step, class, .. }: &Waiting) -> Reply {
    let mut read = Transaction::of_steps(link, vec![step.clone()], None, *class);
    let replies = read.replies().await;
    let _ = read.clean_up().await;
    match replies {
        Err(Error::Failed(Failure::Uncertain)) => {
            Err(Failure::Unavailable("its range did not reply".to_owned()).into())
        }
        replies => Ok(replies?.pop().unwrap_or_default()),
    }
}

/// Replies to the caller, unless it returns an error.
async fn write_when_ready(
    link: &Link,
    waiting: &Waiting,
    limit_ms: u64,
) -> Result<(), Error<Bytes>> {
    let Waiting { step, class, timeout_ms, id, .. } = waiting;
    let (until_ms, deadline_ms) = (link.now_ms().saturating_add(limit_ms), link.deadline_ms());
    let begin_step =
        || link.set_timeout(deadline_ms.saturating_sub(link.now_ms()).min(*timeout_ms));
    let listener = Listener::new(link, &step.key);
    loop {
        begin_step();
        listener.take_alert();
        let was_attached = listener.is_attached();
        let write = Transaction::of_steps(link, vec![step.clone()], *id, *class);
        let mut write = Box::new(write.without_recording_rejection());
        let rejection = match Box::pin(write.replies()).await {
            Err(rejection @ Error::Rejected { .. }) if !write.was_decided() => rejection,
            result => {
                link.complete(Completion::new(result.map(Output::Replies)));
                let _ = Box::pin(write.clean_up()).await;
                return Ok(());
            }
        };
        let _ = Box::pin(write.clean_up()).await;
        drop(write);
        if link.now_ms() >= until_ms {
            return Err(rejection);
        }
        // A feed that has begun after the probe may be that of the key's former range.
        let mut is_covered = was_attached;
        while !is_covered {
            let probe = request::Watch { key: step.key.clone(), query: None };
            let OrLocked::Served(Watched::Result(_, version)) =
                link.call(Route::UNLOGGED, probe).await?
            else {
                return Err(Failure::unexpected_reply().into());
            };
            is_covered = listener.attach(version);
        }
        if was_attached || Plant::ChangeBeforeFeedMissed.is_enabled() {
            link.set_timeout(deadline_ms.saturating_sub(link.now_ms()));
            listener.wait(until_ms.saturating_sub(link.now_ms())).await?;
        }
        if link.now_ms() >= until_ms {
            return Err(rejection);
        }
    }
}
