//! The row of a collection command: its description, log number and implementation.

use std::ops::Deref;

use super::draft::Removal;
use super::{Args, Collection, Db, DbMut, Kind, Reply, Result};
use crate::kv::{COLLECTION_VERSION, COMMAND_VERSION};
use crate::spec::{COLLECTIONS, Meta, READ, WRITE};

type ReadFn = fn(&Db<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;
type WriteFn = fn(&mut DbMut<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;
/// Takes the collection at the command's only key. Returns `None` if the removal is small.
type RemovalFn = fn(Collection<'_>, &Args<'_>) -> Option<Box<dyn Removal>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Run {
    Read(ReadFn),
    Write(WriteFn),
}

/// How a command is logged. Neither value may change once it is released.
#[derive(Clone, Copy, Debug)]
pub(super) struct Id {
    number: u8,
    since: u8,
}

impl Id {
    /// Takes the command's number within its type, and the command version that introduced it.
    pub(super) const fn new(number: u8, since: u8) -> Self {
        Self { number, since }
    }
}

// Decoding indexes a table by number.
const _: () = {
    let mut kind = 0;
    while kind < Kind::ALL.len() {
        let (commands, mut at) = (Kind::ALL[kind].commands(), 0);
        while at < commands.len() {
            let Id { number, since } = commands[at].id;
            assert!(number as usize == at, "rows must be in the order of their numbers, from 0");
            assert!(COLLECTION_VERSION <= since && since <= COMMAND_VERSION, "unknown version");
            at += 1;
        }
        kind += 1;
    }
};

/// How a command runs if its keys are in several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcrossSlots {
    /// On copies of the values.
    Copy,
    /// It reads each key separately.
    ReadEach,
    /// It delivers from each stream separately, if none of them makes it fail.
    Deliver,
    /// It pops from the first key that exists.
    Pop,
    /// It moves a member of a set.
    MoveMember,
    /// It moves the last element of a list to the front of another.
    MoveLast,
    /// It moves an element between the ends of lists that its arguments name.
    MoveNamedEnd,
}

/// How a script logs a write that could have another effect when it is applied.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ExactForm {
    /// With the stream ID that it returned.
    WithReturnedId,
    /// As the removal of the set members that it returned, if it ran on a copy.
    RemoveReturned,
    /// With the time at which it ran, in place of the random seed.
    WithTime,
}

/// A row of a type's command table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    id: Id,
    meta: Meta,
    pub(crate) across_slots: AcrossSlots,
    pub(crate) exact_form: Option<ExactForm>,
    pub(super) run: Run,
    pub(super) large_removal: Option<RemovalFn>,
    /// Set if it predates consumer groups. Returns whether they matter to these arguments.
    pub(super) sees_groups_if: Option<fn(&Args<'_>) -> bool>,
}

impl Meta {
    /// Completes the row of a query that is sent as its arguments.
    pub(super) const fn read(self, id: Id, run: ReadFn) -> Command {
        Command::new(id, self.with_flags(READ | COLLECTIONS), Run::Read(run))
    }

    /// Completes the row of a write that is logged as its arguments and parsed by every replica.
    pub(super) const fn write(self, id: Id, run: WriteFn) -> Command {
        Command::new(id, self.with_flags(WRITE | COLLECTIONS), Run::Write(run))
    }
}

impl Deref for Command {
    type Target = Meta;

    fn deref(&self) -> &Meta {
        &self.meta
    }
}

impl Command {
    const fn new(id: Id, meta: Meta, run: Run) -> Self {
        Self {
            id,
            meta,
            across_slots: AcrossSlots::Copy,
            exact_form: None,
            run,
            large_removal: None,
            sees_groups_if: None,
        }
    }

    pub(super) const fn in_steps(self, large_removal: RemovalFn) -> Self {
        Self { large_removal: Some(large_removal), ..self }
    }

    pub(super) const fn sees_groups_if(self, test: fn(&Args<'_>) -> bool) -> Self {
        Self { sees_groups_if: Some(test), ..self }
    }

    pub(super) const fn across_slots(self, across_slots: AcrossSlots) -> Self {
        Self { across_slots, ..self }
    }

    pub(super) const fn exact_form(self, form: ExactForm) -> Self {
        Self { exact_form: Some(form), ..self }
    }

    /// Like [`Deref::deref`], for constants.
    pub(crate) const fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The command version that introduced the command.
    pub(crate) const fn since(&self) -> u8 {
        self.id.since
    }

    pub(crate) const fn writes(&self) -> bool {
        matches!(self.run, Run::Write(_))
    }
}

/// Names a command in the log: a type, and a number within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommandId {
    kind: Kind,
    number: u8,
}

impl CommandId {
    pub(crate) const fn new(kind: Kind, number: u8) -> Option<Self> {
        if (number as usize) < kind.commands().len() { Some(Self { kind, number }) } else { None }
    }

    /// The command with this lower-case name. Searches all tables.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Kind::ALL.into_iter().find_map(|kind| {
            let number = kind.commands().iter().position(|command| command.name == name)?;
            Self::new(kind, number as u8)
        })
    }

    pub(crate) const fn kind(self) -> Kind {
        self.kind
    }

    pub(super) const fn number(self) -> u8 {
        self.number
    }

    pub(crate) const fn command(self) -> &'static Command {
        &self.kind.commands()[self.number as usize]
    }
}
