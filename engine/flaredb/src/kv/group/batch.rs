//! Merges requests into one transaction whose steps run in their order, and divides its reply.
//!
//! A command becomes one step, and a `MULTI` block its own steps. A batch is an ordinary
//! transaction, so it needs no command version of its own. With slow commands it has a low
//! [work limit](crate::kv::work), so that they run one at a time if their values are large.

use std::ops::Add;

use bytes::Bytes;
use engine::Op;
use serde::{Deserialize, Serialize};

use super::distributed::is_over_limit;
use crate::kv::format::answer::ArrayWriter;
use crate::kv::format::codec::{put_bytes, start};
use crate::kv::format::entry::{self, Step};
use crate::kv::format::script_call::is_call;
use crate::kv::format::{Answer, Query, Write};
use crate::kv::partition::checked::{checked, decoded_may_reply_long};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::{Decoded, Envelope, step_of};
use crate::kv::partition::types::AcrossSlots;
use crate::kv::partition::verdict::Verdict;
use crate::kv::partition::work::{
    BATCH_WORK_MAX, WorkLimit, has_variable_work, may_work_long, metered,
};

/// The limits of a batch. Within them, its replies exceed no limit unless they return stored data.
const KEYS_MAX: usize = 2048;
const BYTES_MAX: usize = 256 << 10;
/// The limits of a batch of scripts. Each call contains its source.
const SCRIPTS_MAX: usize = 256;
const SCRIPT_BYTES_MAX: usize = 1 << 20;

/// The properties that decide whether requests can form a batch. The sum of two shapes is that of
/// both requests. Node messages carry its fields in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    requests: usize,
    scripts: usize,
    keys: usize,
    bytes: usize,
    writes: bool,
    may_reply_long: bool,
    is_slow: bool,
}

impl Shape {
    /// Returns `None` unless the request has the same effect and reply among others as alone.
    /// `keys` is the number of its keys.
    pub(crate) fn of(op: &Op, keys: usize) -> Option<Self> {
        let request = Envelope::of_op(op);
        let mut shape = Self { requests: 1, keys, bytes: op.bytes(), ..Self::default() };
        if step_of(op).key_of_blind_set().is_some() {
            return (keys > 0).then_some(Self { writes: true, ..shape });
        } else if request.has_session() || request.watched().next().is_some() {
            return None;
        } else if is_call(request.inner()) {
            return Some(Self { scripts: 1, writes: true, ..shape });
        }
        for step in request.steps() {
            let command = Decoded::of(step).filter(|it| is_independent(*it))?;
            shape.is_slow |= has_variable_work(command);
            shape.writes |= matches!(step, Step::Write(_));
            shape.may_reply_long |= decoded_may_reply_long(step, Some(command));
        }
        (keys > 0).then_some(shape)
    }

    /// Returns the shape of a move or a pop across slots. Several in one transaction would copy
    /// their whole collections, so they count as scripts, and their batch runs on excerpts.
    pub(crate) fn of_move_or_pop(op: &Op, keys: usize) -> Option<Self> {
        use AcrossSlots::{MoveLast, MoveMember, MoveNamedEnd, Pop};
        let Decoded::Collection(operation) = Decoded::of(step_of(op))? else { return None };
        let shape = Self { requests: 1, keys, bytes: op.bytes(), ..Self::default() };
        matches!(operation.command().across_slots, MoveLast | MoveMember | MoveNamedEnd | Pop)
            .then_some(Self { scripts: 1, writes: true, ..shape })
    }

    /// Whether these requests can be one batch.
    pub(crate) fn is_valid(self) -> bool {
        let is_within = match self.scripts {
            0 => self.bytes <= BYTES_MAX,
            n => n == self.requests && n <= SCRIPTS_MAX && self.bytes <= SCRIPT_BYTES_MAX,
        };
        is_within && self.keys <= KEYS_MAX
    }

    fn needs_check(self) -> bool {
        self.writes && self.may_reply_long
    }

    pub(crate) fn writes(self) -> bool {
        self.writes
    }

    pub(crate) fn requests(self) -> usize {
        self.requests
    }

    pub(crate) fn has_scripts(self) -> bool {
        self.scripts > 0
    }
}

impl Add for Shape {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            scripts: self.scripts + other.scripts,
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            writes: self.writes || other.writes,
            may_reply_long: self.may_reply_long || other.may_reply_long,
            is_slow: self.is_slow || other.is_slow,
        }
    }
}

/// Whether a command works on each of its keys separately, and uses no budget of its transaction.
fn is_independent(command: Decoded<'_>) -> bool {
    match command {
        Decoded::Write(Write::SetRange { .. } | Write::Once { .. }) => false,
        Decoded::Write(Write::Delete(_) | Write::SetMany { only_if_none: false, .. })
        | Decoded::Query(Query::Many(_) | Query::Count(_))
        | Decoded::Known(_) => true,
        _ => matches!(command.keys(), Keys::One(_)),
    }
}

/// The positions of the requests' answers in the reply to a batch.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// For each request, the number of its steps if it is a `MULTI` block.
    blocks: Vec<Option<usize>>,
    writes: bool,
}

/// Encodes the batch of `requests`, whose shapes add up to `shape`.
pub(crate) fn merge<'a>(
    requests: impl Iterator<Item = &'a Op>,
    shape: Shape,
    stamp: u64,
) -> (Bytes, Layout) {
    // A step adds its length and its kind to the request.
    let mut entry = start(entry::TRANSACTION, stamp, 1 + shape.bytes + 4 * shape.requests);
    // No key is watched.
    put_bytes(&mut entry, &[]);
    let mut blocks = Vec::with_capacity(shape.requests);
    for op in requests {
        let block = Envelope::of_op(op).transaction().map(|(_, steps)| steps);
        match block {
            Some(block) => block.append_to(&mut entry),
            None => step_of(op).append_to(&mut entry),
        }
        blocks.push(block.map(|block| block.len()));
    }
    let entry = Bytes::from(entry);
    let layout = Layout { blocks, writes: shape.writes };
    if shape.is_slow && may_work_long(&entry) {
        return (metered(&entry, WorkLimit::new(BATCH_WORK_MAX)), layout);
    }
    (if shape.needs_check() { checked(entry) } else { entry }, layout)
}

impl Layout {
    /// The layout of the first requests of a batch that writes.
    pub(super) fn of_blocks(blocks: Vec<Option<usize>>) -> Self {
        Self { blocks, writes: true }
    }

    pub(crate) fn blocks(&self) -> &[Option<usize>] {
        &self.blocks
    }

    /// Like [`Layout::split`]. If the reply has a verdict, each request gets a verdict of its own,
    /// with its messages. Sessions cache these replies, so they are replicated state.
    pub(crate) fn split_with_messages(&self, reply: &Bytes) -> Option<Vec<Bytes>> {
        let Some(verdict) = Verdict::of_reply(reply) else { return self.split(reply) };
        let Verdict::Done { id, answer, messages } = verdict else { return None };
        let (mut all, mut end) = (messages.into_iter().peekable(), 0);
        let shares =
            self.split(&answer.into())?.into_iter().zip(&self.blocks).map(|(answer, block)| {
                end += block.unwrap_or(1);
                let messages = std::iter::from_fn(|| all.next_if(|it| it.script < end)).collect();
                Verdict::Done { id, answer: answer.into(), messages }.to_reply().into()
            });
        Some(shares.collect())
    }

    /// Returns the reply to each request. `None` means that the batch has exceeded a limit and had
    /// no effect, so that its requests may succeed separately.
    pub(crate) fn split(&self, reply: &Bytes) -> Option<Vec<Bytes>> {
        let Answer::Answers(all) = Answer::decode(reply)? else { return None };
        if !self.writes && all.iter().flatten().any(is_over_limit) {
            return None;
        }
        let mut answers = all.iter().flatten();
        let replies = self.blocks.iter().map(|block| match block {
            None => reply.slice_ref(answers.next().unwrap_or_default()),
            Some(steps) => {
                // Enough for statuses, which are the most common answers.
                let mut own = Vec::with_capacity(reply.len().min(steps.saturating_mul(8)) + 8);
                let mut array = ArrayWriter::answers(&mut own);
                answers.by_ref().take(*steps).for_each(|answer| array.item(Some(answer)));
                own.into()
            }
        });
        Some(replies.collect())
    }
}
