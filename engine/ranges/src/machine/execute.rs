//! Runs the steps of a request, without changing the range.

use std::io;

use bytes::Bytes;

use crate::changes::Changes;
use crate::codec::{has_lacked_stack, with_enough_stack};
use crate::limits::{OUTPUT_BYTES_MAX, check_size};
use crate::registry::RunningGuard;
use crate::rows::{Interruption, Rows};
use crate::service::EncodedService;
use crate::view::View;
use crate::wire::{Fault, ServedWriter, Single, Step, StepError, StepKind};

/// What a step needs to run.
#[derive(Clone, Copy)]
pub(super) struct Executor<'a> {
    pub(super) service: &'a dyn EncodedService,
    pub(super) view: View<'a>,
    /// The limit for rows and replies.
    pub(super) depth_max: usize,
    pub(super) running: &'a RunningGuard<'a>,
}

/// The results of steps that have all succeeded.
#[derive(Default)]
pub(super) struct Executed<'a> {
    pub(super) replies: Vec<Bytes>,
    /// Each key, with its changed rows by path.
    pub(super) changes: Vec<(&'a Bytes, Changes)>,
    pub(super) written_bytes: usize,
}

impl Executor<'_> {
    /// Runs `steps`, which are sorted by key, until one fails.
    pub(super) fn run_steps(self, steps: &[Step]) -> io::Result<Result<Executed<'_>, StepError>> {
        with_enough_stack(|| self.run_steps_here(steps))
    }

    /// Adds the reply to `responses`, unless the step fails. Returns the changes and their size.
    #[inline]
    pub(super) fn run_single(
        self,
        single: Single<'_>,
        responses: &mut ServedWriter<'_>,
    ) -> io::Result<Result<(Changes, usize), StepError>> {
        with_enough_stack(|| {
            let mut rows = Rows::new(self.view, single.key, 0, self.depth_max);
            let step = (0, single.kind(), single.input);
            match responses.push_reply(|reply| self.run_step(&mut rows, step, 0, reply)) {
                Ok(_) => Ok(Ok(rows.finish())),
                Err(interruption) => interruption.at(0).map(Err),
            }
        })
    }

    fn run_steps_here(self, steps: &[Step]) -> io::Result<Result<Executed<'_>, StepError>> {
        let (mut executed, mut reply_bytes) = (Executed::default(), 0);
        for steps in steps.chunk_by(|a, b| a.key == b.key) {
            let key = &steps[0].key;
            let mut rows = Rows::new(self.view, key, executed.written_bytes, self.depth_max);
            for Step { position, kind, input, .. } in steps {
                let mut reply = Vec::new();
                match self.run_step(&mut rows, (*position, *kind, input), reply_bytes, &mut reply) {
                    Ok(true) => {
                        reply_bytes += reply.len();
                        executed.replies.push(reply.into());
                    }
                    Ok(false) => {}
                    Err(interruption) => return interruption.at(*position).map(Err),
                }
            }
            let (changes, written_bytes) = rows.finish();
            executed.changes.push((key, changes));
            executed.written_bytes = written_bytes;
        }
        Ok(Ok(executed))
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
            if !self.running.begin_call(position, key, input) {
                return Err(too_slow(key));
            }
            match kind {
                StepKind::Clear => rows.clear(..),
                StepKind::Command => self.service.run_command(key, input, rows, reply)?,
                StepKind::QueryIfExists if rows.is_empty() => return Ok(false),
                _ => _ = self.service.run_query(key, input, false, rows, reply)?,
            }
            if has_lacked_stack() {
                // This discards the reply. Nobody sees the fault.
                return Err(Fault::TooLarge(String::new()));
            }
            check_reply_size(earlier_bytes + reply.len() - start).map(|()| true)
        })
    }
}

pub(super) fn too_slow(key: &[u8]) -> Fault {
    Fault::TooLarge(format!(
        "the query for key \"{}\" takes longer than 8 election timeouts; read in pages",
        key.escape_ascii()
    ))
}

#[inline]
pub(super) fn check_reply_size(bytes: usize) -> Result<(), Fault> {
    check_size("the reply", bytes, OUTPUT_BYTES_MAX).map_err(Fault::TooLarge)
}
