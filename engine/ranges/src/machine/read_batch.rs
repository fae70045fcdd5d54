//! Serves a batch of unlogged requests.

use std::io;

use bytes::Bytes;

use super::execute::Executor;
use super::locks::Locks;
use super::receipts::{self, Receipt, ReceiptName};
use super::scan::Scan;
use super::{BATCH_REPLY_BYTES, are_within, outbox};
use crate::bounds::Bounds;
use crate::codec::with_enough_stack;
use crate::registry::{History, Tally};
use crate::wire::request::{Failures, IsHeld, Read, Resolve, Stream, Watch};
use crate::wire::{
    self, Action, BatchReply, Claim, Class, ItemWriter, Mode, Request, Response, ServedWriter,
    Single, StepKind, Version,
};

/// The state on which a batch runs.
#[derive(Clone, Copy)]
pub(super) struct ReadBatch<'a> {
    pub(super) executor: Executor<'a>,
    pub(super) own: &'a Bounds,
    pub(super) locks: &'a Locks,
    /// Its version and the writes that have led to it, unless it is the pin of a snapshot.
    pub(super) writes: Option<(Version, &'a History)>,
}

impl ReadBatch<'_> {
    pub(super) fn serve(
        self,
        class: Class,
        mut requests: &[u8],
        mut tally: Tally<'_>,
        reply: &mut Vec<u8>,
    ) -> io::Result<()> {
        let Self { executor, own, locks, .. } = self;
        if class.version > executor.service.version() {
            wire::append(reply, &BatchReply::<Response>::TooNew);
            return Ok(());
        }
        let (mut responses, mut has_moved) = (ServedWriter::new(reply), false);
        while responses.bytes() < BATCH_REPLY_BYTES
            && (responses.count() == 0 || !executor.running.is_spent())
        {
            executor.running.set_request(responses.count());
            let can_read = |key| own.contains(key) && !locks.is_write_locked(key);
            let single = Single::split(requests).filter(|(it, _)| can_read(it.key));
            let response = if let Some((single, rest)) = single {
                requests = rest;
                tally.count(single.key);
                let Err(error) = executor.run_single(single, &mut responses)? else { continue };
                Response::Finished(Err(error))
            } else {
                let Some(request) = wire::take::<Request>(&mut requests) else { break };
                request.key().filter(|key| own.contains(key)).inspect(|key| tally.count(key));
                let Some(response) = self.answer(request, &mut responses)? else { continue };
                response
            };
            has_moved |=
                matches!(response, Response::Moved | Response::EndsAt(_) | Response::Straddles);
            responses.push(&response);
        }
        responses.finish(has_moved.then_some(own));
        tally.finish();
        Ok(())
    }

    /// Returns the response to a request, unless it has added that to `responses`.
    fn answer(
        self,
        request: Request,
        responses: &mut ServedWriter<'_>,
    ) -> io::Result<Option<Response>> {
        let is_owned = request.key().is_some_and(|key| self.own.contains(key));
        Ok(Some(match request {
            Request::Unlocked(request) => {
                return ReadBatch { locks: &Locks::default(), ..self }.answer(*request, responses);
            }
            // Its key only finds the range, and may be in transit.
            Request::Stream(Stream { ref range, last_range: Some(_), .. }) => {
                match self.own.reaches_end(range.end()) {
                    true => return self.scan(&request, responses),
                    false if is_owned => {
                        Response::EndsAt(self.own.end().cloned().unwrap_or_default())
                    }
                    false => Response::Moved,
                }
            }
            _ if !is_owned => Response::Moved,
            Request::Scan(_) | Request::Stream(_) => return self.scan(&request, responses),
            Request::Run(run) => match self.run(&Claim::of_steps(run.steps, &Mode::Shared))? {
                Ok(replies) => Response::Finished(Ok(replies)),
                Err(Response::Straddles) => locked(),
                Err(refusal) => refusal,
            },
            Request::Read(Read { claims, since }) => self.read(&claims, since)?,
            Request::Watch(Watch { key, query }) => self.watch(key, query)?,
            Request::Failures(Failures { range }) => {
                outbox::failures(self.executor.view, &range, self.own.end())?
            }
            Request::IsHeld(IsHeld { key, attempt }) => {
                Response::IsHeld(self.locks.is_held_by(&key, attempt))
            }
            Request::Resolve(Resolve { key, attempt }) => {
                let found = receipts::read(self.executor.view, &key, ReceiptName::Attempt(attempt));
                Response::Resolved { has_committed: matches!(found?, Some(Receipt::Committed)) }
            }
            _ => Response::Moved,
        }))
    }

    fn run(self, claims: &[Claim]) -> io::Result<Result<Vec<Bytes>, Response>> {
        if !are_within(claims, self.own) {
            return Ok(Err(Response::Straddles));
        }
        if claims.iter().any(|it| self.locks.exclusive_within(it).any(|(_, lock)| lock.writes)) {
            return Ok(Err(locked()));
        }
        Ok(self.executor.run_claims(claims)?.map(|executed| executed.replies))
    }

    fn read(self, claims: &[Claim], since: Option<Version>) -> io::Result<Response> {
        let Some((version, history)) = self.writes else { return Ok(Response::Moved) };
        Ok(match self.run(claims)? {
            Ok(replies) => {
                let since = since.filter(|since| since.range == version.range);
                let is_unchanged =
                    since.is_some_and(|since| history.is_unchanged_since(since.index, claims));
                Response::Read { replies, version, is_unchanged }
            }
            Err(refusal) => refusal,
        })
    }

    fn watch(self, key: Bytes, query: Option<Bytes>) -> io::Result<Response> {
        let Some((version, _)) = self.writes else { return Ok(Response::Moved) };
        let Some(input) = query else { return Ok(Response::Watched(Ok(Bytes::new()), version)) };
        let actions = vec![Action { position: 0, kind: StepKind::Query, input }];
        Ok(match self.run(&[Claim { actions, ..Claim::new(key, Mode::Shared) }])? {
            Ok(mut replies) => Response::Watched(Ok(replies.remove(0)), version),
            Err(Response::Finished(Err(error))) => Response::Watched(Err(error), version),
            Err(refusal) => refusal,
        })
    }

    /// Adds the response to a scan, or returns it if a query has failed.
    fn scan(
        self,
        request: &Request,
        responses: &mut ServedWriter<'_>,
    ) -> io::Result<Option<Response>> {
        let Some(scan) = Scan::of(request) else { unreachable!("the request is a scan") };
        let run =
            |items: &mut ItemWriter<'_>| scan.run(self.executor, (self.own, self.locks), items);
        let Err((key, interruption)) = with_enough_stack(|| Ok(responses.push_scanned(run)))?
        else {
            return Ok(None);
        };
        let error = interruption.at(0)?;
        Ok(Some(match request {
            Request::Stream(_) => Response::KeyFailed(key, error.fault),
            _ => Response::Finished(Err(error)),
        }))
    }
}

fn locked() -> Response {
    Response::Locked { replies: Vec::new(), conflict: None }
}
