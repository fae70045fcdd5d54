//! Runs the steps of a request, without changing the range.

use std::io;

use bytes::Bytes;

use crate::codec::with_enough_stack;
use crate::limits::{OUTPUT_BYTES_MAX, check_size};
use crate::registry::RunningGuard;
use crate::rows::Rows;
use crate::service::EncodedService;
use crate::view::{Changes, View};
use crate::wire::{Fault, Step, StepError, StepKind};

/// The results of steps that have all succeeded.
#[derive(Default)]
pub(super) struct Executed<'a> {
    pub(super) replies: Vec<Bytes>,
    /// Each key, with its changed rows by path.
    pub(super) changes: Vec<(&'a Bytes, Changes)>,
    pub(super) written_bytes: usize,
}

/// Runs `steps`, which are sorted by key, until one fails.
pub(super) fn execute<'a>(
    service: &dyn EncodedService,
    view: View<'_>,
    steps: &'a [Step],
    depth_max: usize,
    running: &RunningGuard<'_>,
) -> io::Result<Result<Executed<'a>, StepError>> {
    with_enough_stack(|| execute_here(service, view, steps, depth_max, running))
}

fn execute_here<'a>(
    service: &dyn EncodedService,
    view: View<'_>,
    steps: &'a [Step],
    depth_max: usize,
    running: &RunningGuard<'_>,
) -> io::Result<Result<Executed<'a>, StepError>> {
    let (mut executed, mut reply_bytes) = (Executed::default(), 0);
    for steps in steps.chunk_by(|a, b| a.key == b.key) {
        let key = &steps[0].key;
        let mut rows = Rows::new(view, key, executed.written_bytes, depth_max);
        for step in steps {
            let reply = rows.run(|rows| {
                begin_call(running, step.position, key, &step.input)?;
                let reply = match step.kind {
                    StepKind::Clear => {
                        rows.clear(..);
                        Bytes::new()
                    }
                    StepKind::Command => service.run_command(key, &step.input, rows)?,
                    StepKind::QueryIfExists if rows.scan(..).next().is_none() => return Ok(None),
                    _ => service.run_query(key, &step.input, rows)?,
                };
                reply_bytes += reply.len();
                check_reply_size(reply_bytes).map(|()| Some(reply))
            });
            match reply? {
                Ok(reply) => executed.replies.extend(reply),
                Err(fault) => return Ok(Err(StepError { position: step.position, fault })),
            }
        }
        let (changes, written_bytes) = rows.finish();
        executed.changes.push((key, changes));
        executed.written_bytes = written_bytes;
    }
    Ok(Ok(executed))
}

/// Records the next call of the service, or refuses a query that is known to take too long.
pub(super) fn begin_call(
    running: &RunningGuard<'_>,
    position: usize,
    key: &Bytes,
    input: &Bytes,
) -> Result<(), Fault> {
    running.begin_call(position, key, input).then_some(()).ok_or_else(|| too_slow(key))
}

pub(super) fn too_slow(key: &[u8]) -> Fault {
    Fault::TooLarge(format!(
        "the query for key \"{}\" takes longer than 8 election timeouts; read in pages",
        key.escape_ascii()
    ))
}

pub(super) fn check_reply_size(bytes: usize) -> Result<(), Fault> {
    check_size("the reply", bytes, OUTPUT_BYTES_MAX).map_err(Fault::TooLarge)
}
