//! Runs the checks and the steps of a request, without changing the range.

use std::io;

use bytes::Bytes;

use crate::bounds::successor;
use crate::codec::{has_lacked_stack, with_enough_stack};
use crate::keys::{Space, first_path, parse_path};
use crate::limits::{OUTPUT_BYTES_MAX, SCANNED_KEYS_MAX, check_size, too_many_scanned_keys};
use crate::registry::RunningGuard;
use crate::rows::{Interruption, RangeFacts, Rows, Written};
use crate::service::EncodedService;
use crate::view::View;
use crate::wire::{
    Action, Check, Claim, Fault, Response, ServedWriter, Single, StepError, StepKind, item_digest,
    verdict_digest,
};

/// What a step needs to run.
#[derive(Clone, Copy)]
pub(super) struct Executor<'a> {
    pub(super) service: &'a dyn EncodedService,
    pub(super) view: View<'a>,
    pub(super) facts: RangeFacts,
    /// The limit for rows and replies.
    pub(super) depth_max: usize,
    pub(super) running: &'a RunningGuard<'a>,
}

/// The results of claims that have all succeeded.
#[derive(Default)]
pub(super) struct Executed {
    pub(super) replies: Vec<Bytes>,
    /// For each claim.
    pub(super) changes: Vec<Written>,
    pub(super) written_bytes: usize,
    reply_bytes: usize,
}

impl Executor<'_> {
    /// Runs the checks and the actions of claims. If one fails, returns the response for that.
    pub(super) fn run_claims(self, claims: &[Claim]) -> io::Result<Result<Executed, Response>> {
        with_enough_stack(|| {
            // A command may fail only because a read is stale, so all checks come first.
            let mut scanned = 0;
            for claim in claims {
                for check in &claim.checks {
                    if let Some(refusal) = self.check(claim, check, &mut scanned)? {
                        return Ok(Err(refusal));
                    }
                }
            }
            let mut executed = Executed::default();
            for Claim { key, actions, .. } in claims {
                if let Some(error) = self.run_actions(key, actions, &mut executed)? {
                    return Ok(Err(Response::Finished(Err(error))));
                }
            }
            Ok(Ok(executed))
        })
    }

    /// Adds the reply to `responses`, unless the step fails. Returns the changes and their size.
    #[inline]
    pub(super) fn run_single(
        self,
        single: Single<'_>,
        responses: &mut ServedWriter<'_>,
    ) -> io::Result<Result<(Written, usize), StepError>> {
        with_enough_stack(|| {
            let mut rows = Rows::new((self.view, self.facts), single.key, 0, self.depth_max);
            let step = (0, single.kind(), single.input);
            match responses.push_reply(|reply| self.run_step(&mut rows, step, 0, reply)) {
                Ok(_) => Ok(Ok(rows.finish())),
                Err(interruption) => interruption.at(0).map(Err),
            }
        })
    }

    /// Runs the command of a timer or a message. Returns its changes and their size.
    pub(super) fn run_without_reply(
        self,
        key: &[u8],
        command: &[u8],
    ) -> io::Result<Result<(Written, usize), Fault>> {
        let facts = RangeFacts { is_unattended: true, ..self.facts };
        with_enough_stack(|| {
            let mut rows = Rows::new((self.view, facts), key, 0, self.depth_max);
            match self.run_step(&mut rows, (0, StepKind::Command, command), 0, &mut Vec::new()) {
                Ok(_) => Ok(Ok(rows.finish())),
                Err(interruption) => interruption.at(0).map(|error| Err(error.fault)),
            }
        })
    }

    /// Adds the results of the actions of one key to `executed`, or returns the first error.
    fn run_actions(
        self,
        key: &[u8],
        actions: &[Action],
        executed: &mut Executed,
    ) -> io::Result<Option<StepError>> {
        let mut rows =
            Rows::new((self.view, self.facts), key, executed.written_bytes, self.depth_max);
        for Action { position, kind, input } in actions {
            let (step, mut reply) = ((*position, *kind, &input[..]), Vec::new());
            match self.run_step(&mut rows, step, executed.reply_bytes, &mut reply) {
                Ok(true) => {
                    executed.reply_bytes += reply.len();
                    executed.replies.push(reply.into());
                }
                Ok(false) => {}
                Err(interruption) => return interruption.at(*position).map(Some),
            }
        }
        let (changes, written_bytes) = rows.finish();
        executed.changes.push(changes);
        executed.written_bytes = written_bytes;
        Ok(None)
    }

    /// Returns the response for a check that does not hold. `scanned` counts the request's keys.
    fn check(
        self,
        claim: &Claim,
        check: &Check,
        scanned: &mut usize,
    ) -> io::Result<Option<Response>> {
        let (actions, expected) = match check {
            Check::Key(actions, expected) => (actions, *expected),
            Check::Scan(query, expected) => {
                return self.check_scan(claim, query, *expected, scanned);
            }
        };
        let mut executed = Executed::default();
        let digest = match self.run_actions(&claim.key, actions, &mut executed)? {
            Some(StepError { fault: Fault::NoTime, .. }) => {
                return Ok(Some(Response::needing_time()));
            }
            Some(error) => verdict_digest(Err(&error.fault)),
            None => verdict_digest(Ok(&executed.replies)),
        };
        Ok((digest != expected).then(|| Response::Stale(claim.key.clone())))
    }

    fn check_scan(
        self,
        claim: &Claim,
        query: &[u8],
        expected: u128,
        scanned: &mut usize,
    ) -> io::Result<Option<Response>> {
        let end = claim.keys().end().map(first_path);
        let seek = |key: &[u8]| self.view.range(Space::Rows, &first_path(key), end.as_deref());
        let (mut stored, mut last, mut reply) = (seek(&claim.key), None, Vec::new());
        let mut digest = 0_u128;
        while let Some(row) = stored.next().transpose()? {
            let (key, name) = parse_path(&row.0);
            if last.as_ref() == Some(&key) {
                stored = seek(&successor(&key));
                continue;
            }
            *scanned += 1;
            if *scanned > SCANNED_KEYS_MAX {
                let fault = Fault::TooLarge(too_many_scanned_keys());
                return Ok(Some(Response::Finished(Err(StepError { position: 0, fault }))));
            }
            let (mut rows, name_bytes) =
                (Rows::new((self.view, self.facts), &key, 0, self.depth_max), name.len());
            rows.set_prefetched(row, name_bytes);
            reply.clear();
            match self.run_step(&mut rows, (0, StepKind::Query, query), 0, &mut reply) {
                Ok(_) => digest = digest.wrapping_add(item_digest(&key, &reply)),
                Err(Interruption::Fault(Fault::Rejected(error)))
                    if self.service.skips_key(&error) => {}
                Err(Interruption::Fault(Fault::NoTime)) => {
                    return Ok(Some(Response::needing_time()));
                }
                Err(Interruption::Fault(_)) => return Ok(Some(Response::Stale(claim.key.clone()))),
                Err(Interruption::Storage(error)) => return Err(error),
            }
            drop(rows);
            last = Some(key);
        }
        Ok((digest != expected).then(|| Response::Stale(claim.key.clone())))
    }

    /// Appends the reply of one step, and returns whether it has one. The request's earlier replies
    /// have `earlier_bytes`.
    #[inline]
    pub(super) fn run_step(
        self,
        rows: &mut Rows<'_>,
        (position, kind, input): (usize, StepKind, &[u8]),
        earlier_bytes: usize,
        reply: &mut Vec<u8>,
    ) -> Result<bool, Interruption> {
        let (key, start) = (rows.key(), reply.len());
        rows.run(|rows| {
            self.running.begin_call(position, key, input).map_err(|it| it.fault(key))?;
            let has_reply = self.running.guard(|| match kind {
                StepKind::Clear => {
                    rows.clear(..);
                    rows.cancel_all();
                    Ok(true)
                }
                StepKind::Command => {
                    self.service.run_command(key, input, rows, reply).map(|()| true)
                }
                StepKind::QueryIfExists if rows.is_empty() => Ok(false),
                _ => self.service.run_query(key, input, false, rows, reply).map(|_| true),
            })?;
            if !has_reply {
                return Ok(false);
            }
            if has_lacked_stack() {
                // This discards the reply. Nobody sees the fault.
                return Err(Fault::TooLarge(String::new()));
            }
            check_reply_size(earlier_bytes + reply.len() - start).map(|()| true)
        })
    }
}

#[inline]
pub(super) fn check_reply_size(bytes: usize) -> Result<(), Fault> {
    check_size("the reply", bytes, OUTPUT_BYTES_MAX).map_err(Fault::TooLarge)
}
