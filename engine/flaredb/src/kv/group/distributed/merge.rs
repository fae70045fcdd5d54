//! Merges the answers to the steps of one command into its reply.

use super::probe::merge_streams;
use crate::kv::format::Answer;
use crate::kv::format::answer::{ArrayWriter, error, integer, status, written};
use crate::kv::partition::read::{ANSWER_BYTES_MAX, TOO_LONG};

// Sessions cache this reply, so the text is replicated state and must not change.
pub(super) const LOST: &str =
    "ERR the command was executed, but its reply was too long or its group is gone";

#[derive(Clone, Copy, Debug)]
pub(super) enum Merge<'a> {
    /// The reply of the only step, or that of the first if all have succeeded.
    First,
    Sum,
    Concatenate,
    /// The answer of the only step that was not skipped.
    Chosen,
    /// The replies of XREAD or XREADGROUP.
    Streams,
    /// Has no steps: the connection has executed the command.
    Known(&'a [u8]),
}

impl Merge<'_> {
    /// Appends the reply to a command, given the answers to its steps.
    pub(super) fn apply(self, answers: &[Option<&[u8]>], reply: &mut Vec<u8>) {
        if let (Self::First, [Some(only)]) = (self, answers) {
            return reply.extend_from_slice(only);
        }
        let decoded = || answers.iter().map(|answer| answer.and_then(Answer::decode));
        if let Some(place) = decoded().position(|a| matches!(a, None | Some(Answer::Error(_)))) {
            match answers[place] {
                Some(failure) => reply.extend_from_slice(failure),
                None => error(reply, LOST),
            }
            return;
        }
        match self {
            Self::Known(bytes) => written(reply, bytes),
            Self::First => match answers.first() {
                Some(Some(answer)) => reply.extend_from_slice(answer),
                _ => status(reply, "OK"),
            },
            Self::Chosen => {
                let chosen = decoded().position(|answer| answer != Some(Answer::Nil));
                reply.extend_from_slice(chosen.and_then(|at| answers[at]).unwrap_or_default());
            }
            Self::Streams => {
                merge_streams(&Vec::from_iter(answers.iter().flatten().copied()), reply);
            }
            Self::Sum => {
                let numbers =
                    decoded().map(|a| if let Some(Answer::Integer(n)) = a { n } else { 0 });
                integer(reply, numbers.sum());
            }
            Self::Concatenate
                if answers.iter().flatten().map(|a| a.len()).sum::<usize>() > ANSWER_BYTES_MAX =>
            {
                error(reply, TOO_LONG);
            }
            Self::Concatenate => {
                let mut array = ArrayWriter::array(reply);
                for answer in decoded() {
                    if let Some(Answer::Array(items)) = answer {
                        items.iter().for_each(|item| array.item(item));
                    }
                }
            }
        }
    }
}
