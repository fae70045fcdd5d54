//! One operation of a remote client, and the rules by which it is repeated.
//!
//! # Invariants
//! - A write is *in doubt* once an attempt has ended without an outcome. From then on, it keeps its
//!   ID and the key of its receipt, and ends only with the verdict of that ID or as `Uncertain`.
//! - A closure runs again only after its commit can no longer be applied, or under the same ID.

use bytes::Bytes;

use crate::client::inbox::Caller;
use crate::error::{Error, Failure};
use crate::plant::Plant;
use crate::remote::messages::{
    Body, COMMIT_AT_VERSION, Footprint, Input, NAMED_VERSION, Reply, Status,
};
use crate::request_id::RequestId;
use crate::router::{Goal, Operation, Output, Source, Submission, Until, Waiting};
use crate::spans::Order;
use crate::wire::{Action, Step};

/// The verdict of a *fence*: an empty commit that uses up the ID of one that is in doubt. That one
/// stores no reply.
const FENCED: Bytes = Bytes::from_static(b"fenced");
/// A node's timeout ends this much before the caller's at most, so that its cause arrives in time.
const MARGIN_MS_MAX: u64 = 250;

/// The ID under which a call is sent.
#[derive(Clone, Copy, Debug)]
enum Id {
    None,
    OfCaller(RequestId),
    /// The dispatcher creates it with the first attempt.
    Own(Option<RequestId>),
}

#[derive(Debug)]
pub(super) struct Call {
    body: Body,
    source: Source,
    caller: Caller,
    id: Id,
    /// For a commit under an own ID: its last key, which can have the receipt.
    receipt_key: Option<Bytes>,
    is_write: bool,
    is_named: bool,
    is_in_doubt: bool,
    /// Its body has been replaced with a fence.
    is_fence: bool,
    deadline_ms: u64,
    /// For a waiting command: when its last rejection is returned.
    limit_ms: u64,
}

/// What follows an attempt.
pub(super) enum Next {
    End(Result<Reply, Error<Bytes>>),
    /// With the failure that it returns if there is no other attempt in time.
    Repeat(Failure),
}

impl Call {
    pub(super) fn new(operation: Operation, caller: Caller, timeout_ms: u64, now_ms: u64) -> Self {
        let (is_write, is_named) = (operation.is_write(), operation.class().is_named());
        let last_key = match &operation {
            Operation::Closure(submission) => submission.claims.last().map(|it| it.key().clone()),
            _ => None,
        };
        let (body, source, id) = translate(operation);
        let receipt_key = last_key.filter(|_| matches!(id, Id::Own(_)));
        let limit_ms = match body {
            Body::WriteWhenReady { limit_ms, .. } => now_ms.saturating_add(limit_ms),
            _ => 0,
        };
        let (deadline_ms, (is_in_doubt, is_fence)) =
            (now_ms.saturating_add(timeout_ms), Default::default());
        Self {
            body,
            source,
            caller,
            id,
            receipt_key,
            is_write,
            is_named,
            is_in_doubt,
            is_fence,
            deadline_ms,
            limit_ms,
        }
    }

    pub(super) fn body(&self) -> &Body {
        &self.body
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    pub(super) fn is_write(&self) -> bool {
        self.is_write
    }

    pub(super) fn has_left(&self) -> bool {
        self.caller.has_left()
    }

    /// Returns one of its keys.
    pub(super) fn key(&self) -> &[u8] {
        match &self.body {
            Body::Write(inputs) | Body::Read(inputs) => inputs.first().map_or(&[], |it| &it.0),
            Body::ReadAfter(key, _) | Body::Discard(key, _) => key,
            Body::Watch { input, .. } | Body::WriteWhenReady { input, .. } => &input.0,
            Body::Scan { range, .. } | Body::Clear(range) | Body::Failures(range) => range.start(),
            Body::Hold(footprint) | Body::Commit(footprint, _) | Body::CommitAt(footprint, ..) => {
                footprint.keys.first().map_or(&[], |claim| &claim.key)
            }
            Body::Snapshot { .. } => &[],
        }
    }

    /// Returns when it fails unless a node has it. A waiting call has no other deadline.
    pub(super) fn unsent_deadline_ms(&self, now_ms: u64) -> u64 {
        match self.body {
            Body::Watch { step_timeout_ms, .. } | Body::WriteWhenReady { step_timeout_ms, .. } => {
                self.deadline_ms.min(now_ms.saturating_add(step_timeout_ms))
            }
            _ => self.deadline_ms,
        }
    }

    /// Returns the oldest version of the protocol in which it can be sent.
    pub(super) fn version_min(&self) -> u8 {
        if self.is_named {
            return NAMED_VERSION;
        }
        let needs_key = self.is_in_doubt && matches!(self.body, Body::CommitAt(..));
        if needs_key { COMMIT_AT_VERSION } else { 0 }
    }

    /// Returns the timeout and the ID of the next attempt. All connected nodes have `version`.
    pub(super) fn prepare(
        &mut self,
        (status, version): (&Status, u8),
        now_ms: u64,
        new_id: impl FnOnce() -> RequestId,
    ) -> (u64, Option<RequestId>) {
        if let Body::WriteWhenReady { limit_ms, .. } = &mut self.body {
            // Each part of the wait has its own ID, which must not expire meanwhile.
            *limit_ms = self.limit_ms.saturating_sub(now_ms).min(status.retention_ms / 4);
        }
        if !self.is_in_doubt {
            // Any node may have to resolve a doubt.
            self.set_receipt_key(self.receipt_key.clone().filter(|_| version >= COMMIT_AT_VERSION));
        }
        let id = match &mut self.id {
            Id::None => None,
            Id::OfCaller(id) => Some(*id),
            Id::Own(id) if self.is_in_doubt && !Plant::RepeatHasNewId.is_enabled() => *id,
            Id::Own(id) => Some(*id.insert(new_id())),
        };
        if self.deadline_ms == u64::MAX {
            return (u64::MAX, id);
        }
        let left_ms = self.deadline_ms.saturating_sub(now_ms);
        (left_ms - MARGIN_MS_MAX.min(left_ms / 8), id)
    }

    /// Changes only a commit. Without a key, its ID chooses one.
    fn set_receipt_key(&mut self, key: Option<Bytes>) {
        if let Body::Commit(footprint, draft) | Body::CommitAt(footprint, draft, _) = &mut self.body
        {
            let (footprint, draft) = (std::mem::take(footprint), draft.take());
            self.body = match key {
                Some(key) => Body::CommitAt(footprint, draft, key),
                None => Body::Commit(footprint, draft),
            };
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// The node may still run the attempt, but its outcome will not arrive.
    pub(super) fn after_loss(&mut self, cause: String) -> Next {
        self.is_in_doubt |= self.is_write;
        self.after_interruption(cause)
    }

    /// Decides whether another node may take the call over.
    fn after_interruption(&self, cause: String) -> Next {
        match (&self.body, &self.source) {
            // A repetition could delete the keys that were written after the first attempt.
            (Body::Clear(_), _) => Next::End(Err(Failure::Uncertain.into())),
            (_, Source::Snapshot(_)) => Next::End(Err(Failure::SnapshotExpired(cause).into())),
            _ => Next::Repeat(Failure::Unavailable(cause)),
        }
    }

    pub(super) fn after_reply(&mut self, result: Result<Reply, Error<Bytes>>, now_ms: u64) -> Next {
        let has_own_id = matches!(self.id, Id::Own(_));
        match result {
            Ok(reply) if !self.expects(&reply) => {
                Next::End(Err(Failure::unexpected_reply().into()))
            }
            Ok(Reply::Recorded(replies)) if has_own_id && replies.is_empty() => {
                Next::End(Ok(Reply::Replies(replies)))
            }
            Ok(_) if self.is_fence => {
                self.is_in_doubt = false;
                Next::End(Ok(Reply::Stale(Bytes::new())))
            }
            // The earlier attempt may have changed the keys, or may still find them unchanged.
            Ok(Reply::Stale(_))
                if has_own_id && self.is_in_doubt && !Plant::StaleEndsDoubt.is_enabled() =>
            {
                if let Body::Commit(footprint, draft) | Body::CommitAt(footprint, draft, _) =
                    &mut self.body
                {
                    (*footprint, *draft) = (Footprint::default(), Some(Ok(vec![Some(FENCED)])));
                }
                self.is_fence = true;
                Next::Repeat(Failure::Uncertain)
            }
            Err(Error::Rejected { .. }) if now_ms < self.limit_ms => {
                self.is_in_doubt = false;
                Next::Repeat(Failure::Unavailable("no node was reachable".to_owned()))
            }
            Err(Error::Failed(failure)) => self.after_failure(failure),
            result => Next::End(result),
        }
    }

    fn after_failure(&mut self, failure: Failure) -> Next {
        match failure {
            Failure::Uncertain => self.after_loss("the node has stopped".to_owned()),
            Failure::Stopped => self.after_interruption("the node has stopped".to_owned()),
            Failure::Unavailable(_) | Failure::Overloaded if self.is_in_doubt => {
                Next::Repeat(failure)
            }
            // The node whose time the ID has may have had a wrong clock.
            Failure::Expired | Failure::InvalidId(_)
                if matches!(self.id, Id::Own(_)) && !self.is_in_doubt =>
            {
                Next::Repeat(Failure::Unavailable("the nodes' clocks disagree".to_owned()))
            }
            failure => Next::End(Err(failure.into())),
        }
    }

    /// The decoders of the client's API rely on this.
    fn expects(&self, reply: &Reply) -> bool {
        match (&self.body, reply) {
            (Body::Read(inputs), Reply::Replies(replies)) => inputs.len() == replies.len(),
            (Body::Watch { .. }, Reply::Replies(replies)) => replies.len() == 1,
            (Body::Scan { .. }, reply) => matches!(reply, Reply::Page(_)),
            (Body::Snapshot { .. }, reply) => matches!(reply, Reply::Snapshot),
            (Body::Failures(_), reply) => matches!(reply, Reply::Failures(_)),
            (Body::Commit(..) | Body::CommitAt(..), Reply::Recorded(_) | Reply::Stale(_)) => true,
            (_, reply) => matches!(reply, Reply::Replies(_)),
        }
    }

    pub(super) fn end(self, result: Result<Output, Error<Bytes>>, now_ms: u64) {
        let is_in_doubt = self.is_in_doubt && !Plant::FailureEndsDoubt.is_enabled();
        if let Source::Closure(session) = &self.source {
            session.note_time(now_ms);
            // The closure may run again, and fail later.
            if is_in_doubt && matches!(self.id, Id::OfCaller(_)) {
                session.note_doubt();
            }
        }
        self.caller.reply(match result {
            Err(Error::Failed(failure)) if is_in_doubt && !failure.may_have_been_applied() => {
                Err(Failure::Uncertain.into())
            }
            result => result,
        });
    }
}

fn translate(operation: Operation) -> (Body, Source, Id) {
    let input = |step: Step| -> Input { (step.key, step.input) };
    let inputs = |steps: Vec<Step>| steps.into_iter().map(input).collect();
    let of_steps =
        |steps: Vec<Step>, id: Option<RequestId>| match steps.iter().any(Step::is_command) {
            true => (Body::Write(inputs(steps)), id.map_or(Id::Own(None), Id::OfCaller)),
            false => (Body::Read(inputs(steps)), Id::None),
        };
    let (body, id) = match operation {
        Operation::Single(single, _) => of_steps(single.into_steps(), None),
        Operation::Steps { steps, id, .. } => of_steps(steps, id),
        Operation::Read(read) => {
            let (source, steps, _) = *read;
            let body = match (&source, steps.first().map(|step| step.key.clone())) {
                (Source::Closure(_), Some(key)) => {
                    let action =
                        |Step { position, kind, input, .. }| Action { position, kind, input };
                    Body::ReadAfter(key, steps.into_iter().map(action).collect())
                }
                _ => Body::Read(inputs(steps)),
            };
            return (body, source, Id::None);
        }
        Operation::Scan(scan) => {
            let crate::router::Scan { range, query, limit, is_streamed, order, source, .. } = *scan;
            let is_descending = order == Order::Descending;
            return (
                Body::Scan { range, query, limit, is_streamed, is_descending },
                source,
                Id::None,
            );
        }
        Operation::Closure(submission) => return translate_submission(*submission),
        Operation::Waiting(waiting) => {
            let Waiting { step, timeout_ms: step_timeout_ms, until, .. } = *waiting;
            let input = input(step);
            match until {
                Until::Differs(last) => (Body::Watch { input, last, step_timeout_ms }, Id::None),
                Until::Accepted(limit_ms, _) => {
                    (Body::WriteWhenReady { input, limit_ms, step_timeout_ms }, Id::Own(None))
                }
            }
        }
        Operation::Snapshot { life_ms } => (Body::Snapshot { life_ms }, Id::None),
        Operation::Clear(range) => (Body::Clear(*range), Id::None),
        Operation::Failures(range) => (Body::Failures(*range), Id::None),
        Operation::Discard(failed) => (Body::Discard(failed.0, failed.1), Id::None),
    };
    (body, Source::Current, id)
}

fn translate_submission(
    Submission { session, claims, goal, .. }: Submission,
) -> (Body, Source, Id) {
    let has_commands = claims.has_commands();
    let (keys, spans) = claims.into_parts();
    let footprint = Footprint { keys, spans };
    let (body, id) = match goal {
        Goal::Hold => (Body::Hold(footprint), Id::None),
        Goal::Commit(Some((id, _, draft))) => (Body::Commit(footprint, draft), Id::OfCaller(id)),
        Goal::Commit(None) if has_commands => {
            (Body::Commit(footprint, Some(Ok(Vec::new()))), Id::Own(None))
        }
        Goal::Commit(None) => (Body::Commit(footprint, None), Id::None),
    };
    (body, Source::Closure(session), id)
}
