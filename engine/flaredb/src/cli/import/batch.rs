//! Divides a replication stream into batches that end between the source's transactions. Pure.

use super::commands::read_command;
use super::error::{ImportError, Result};
use super::rewrite::{Action, Rewriter, find_row};
use crate::resp::number::parse_u64;
use crate::resp::{ReadError, Reader};
use crate::spec::ImportRule;

/// The usual limits of a batch. Only one is in flight, so it is as large as those of all workers.
pub(super) const BYTES_MAX: usize = 2 << 20;
const COMMANDS_MAX: usize = if cfg!(test) { 8 } else { 8192 };

/// One command of the stream.
#[derive(Debug)]
pub(super) struct Step {
    action: Action,
    /// The offset and the selected database after the command.
    end: (u64, u64),
    /// Whether a transaction is open after the command.
    is_open: bool,
    /// Whether the source may have sent it by itself, for expired data.
    is_deletion: bool,
}

impl Step {
    pub(super) fn action(&self) -> &Action {
        &self.action
    }

    pub(super) fn end(&self) -> (u64, u64) {
        self.end
    }

    /// Returns whether it shows that a client has written to the imported keys.
    pub(super) fn is_client_write(&self) -> bool {
        !self.is_deletion && !matches!(&self.action, Action::Run(it) if it.count() == 0)
    }
}

/// Returns the first batch of `input`, which starts at `offset` with `db` selected. It is empty if
/// the first command or transaction is incomplete.
pub(super) fn parse(
    input: &[u8],
    (offset, mut db): (u64, u64),
    rewriter: &Rewriter<'_>,
) -> Result<Vec<Step>> {
    let (mut reader, mut steps, mut is_open) = (Reader::new(input), Vec::new(), false);
    let offset_of = |reader: &Reader<'_>| offset + (input.len() - reader.rest().len()) as u64;
    while is_open || steps.len() < COMMANDS_MAX {
        let start = offset_of(&reader);
        let words = match read_command(&mut reader) {
            Ok(words) => words,
            Err(ReadError::Incomplete) => break,
            // The commands before a torn tail may have been acknowledged.
            Err(ReadError::Malformed) if steps.iter().any(|step: &Step| !step.is_open) => break,
            Err(ReadError::Malformed) => return Err(ImportError::Stream(start)),
        };
        let row = find_row(words[0]);
        let rule = row.map(|row| row.import);
        match (rule, &words[1..]) {
            (Some(ImportRule::Select), [number]) => {
                db = parse_u64(number).ok_or(ImportError::Stream(start))?;
            }
            (Some(ImportRule::Multi), _) => is_open = true,
            (Some(ImportRule::Exec), _) => is_open = false,
            _ => {}
        }
        let action = rewriter.rewrite(row, &words, db);
        let is_deletion = rule == Some(ImportRule::Delete);
        steps.push(Step { action, end: (offset_of(&reader), db), is_open, is_deletion });
    }
    steps.truncate(steps.iter().rposition(|step| !step.is_open).map_or(0, |last| last + 1));
    Ok(steps)
}

/// Divides two or more steps near their middle, and inside a transaction only if they are one.
pub(super) fn split(steps: &[Step]) -> (&[Step], &[Step]) {
    let middle = steps.len() / 2;
    let boundaries = (1..steps.len()).filter(|at| !steps[at - 1].is_open);
    steps.split_at(boundaries.min_by_key(|at| at.abs_diff(middle)).unwrap_or(middle))
}
