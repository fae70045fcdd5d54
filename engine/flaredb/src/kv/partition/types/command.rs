//! The row of a collection command: its description, log number and implementation.

use std::ops::Deref;

use super::draft::Removal;
use super::{
    Args, Collection, Db, DbMut, EventRule, Kind, Reply, Result, bits, hyperloglog, list, set,
    sort, stream, strings, zset,
};
use crate::kv::format::versions::{COLLECTION_VERSION, COMMAND_VERSION};
use crate::spec::{Meta, READ, WRITE};

type ReadFn = fn(&Db<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;
type WriteFn = fn(&mut DbMut<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;
/// Takes the collection at the command's only key. Returns `None` if the removal is small.
type RemovalFn = fn(Collection<'_>, &Args<'_>) -> Option<Box<dyn Removal>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Run {
    Read(ReadFn),
    Write(WriteFn),
}

/// A table of commands. The numbers are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    List = 0,
    Set = 1,
    SortedSet = 2,
    Stream = 3,
    String = 4,
    Bitmap = 5,
    HyperLogLog = 6,
    Geo = 7,
    Sort = 8,
}

impl Family {
    pub(crate) const ALL: [Self; 9] = [
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::String,
        Self::Bitmap,
        Self::HyperLogLog,
        Self::Geo,
        Self::Sort,
    ];

    /// Its commands, by number.
    pub(crate) const fn commands(self) -> &'static [Command] {
        match self {
            Self::List => list::COMMANDS,
            Self::Set => set::COMMANDS,
            Self::SortedSet => zset::COMMANDS,
            Self::Stream => stream::COMMANDS,
            Self::String => strings::COMMANDS,
            Self::Bitmap => bits::COMMANDS,
            Self::HyperLogLog => hyperloglog::COMMANDS,
            Self::Geo => zset::geo::COMMANDS,
            Self::Sort => sort::COMMANDS,
        }
    }

    /// The type of collection that its commands write. `None` if they work on strings.
    pub(crate) const fn kind(self) -> Option<Kind> {
        match self {
            Self::List | Self::Sort => Some(Kind::List),
            Self::Set => Some(Kind::Set),
            Self::SortedSet | Self::Geo => Some(Kind::SortedSet),
            Self::Stream => Some(Kind::Stream),
            Self::String | Self::Bitmap | Self::HyperLogLog => None,
        }
    }
}

/// How a command is logged. Neither value may change once it is released.
#[derive(Clone, Copy, Debug)]
pub(super) struct Id {
    number: u8,
    since: u8,
}

impl Id {
    /// Takes the command's number within its family, and the command version that introduced it.
    pub(super) const fn new(number: u8, since: u8) -> Self {
        Self { number, since }
    }
}

// Decoding indexes a table by number.
const _: () = {
    let mut family = 0;
    while family < Family::ALL.len() {
        let (commands, mut at) = (Family::ALL[family].commands(), 0);
        while at < commands.len() {
            let Id { number, since } = commands[at].id;
            assert!(number as usize == at, "rows must be in the order of their numbers, from 0");
            assert!(COLLECTION_VERSION <= since && since <= COMMAND_VERSION, "unknown version");
            at += 1;
        }
        family += 1;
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
    /// It sets each key separately, unless it has a condition.
    SetEach,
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
    pub(in crate::kv) events: EventRule,
    pub(super) run: Run,
    pub(super) large_removal: Option<RemovalFn>,
    /// Set if it predates consumer groups. Returns whether they matter to these arguments.
    pub(super) sees_groups_if: Option<fn(&Args<'_>) -> bool>,
}

impl Meta {
    /// Completes the row of a query that is sent as its arguments.
    pub(super) const fn read(self, id: Id, run: ReadFn) -> Command {
        Command::new(id, self.with_flags(READ), Run::Read(run))
    }

    /// Completes the row of a write that is logged as its arguments and parsed by every replica.
    pub(super) const fn write(self, id: Id, run: WriteFn) -> Command {
        Command::new(id, self.with_flags(WRITE), Run::Write(run))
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
            events: EventRule::Changed(meta.name),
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

    /// Sets the keyspace events. By default, a change causes one that has the command's name.
    pub(super) const fn events(self, events: EventRule) -> Self {
        Self { events, ..self }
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

/// Names a command in the log: a family, and a number within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommandId {
    family: Family,
    number: u8,
}

impl CommandId {
    pub(crate) const fn new(family: Family, number: u8) -> Option<Self> {
        let exists = (number as usize) < family.commands().len();
        if exists { Some(Self { family, number }) } else { None }
    }

    /// The command with this lower-case name. Searches all tables.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Family::ALL.into_iter().find_map(|family| {
            let number = family.commands().iter().position(|command| command.name == name)?;
            Self::new(family, number as u8)
        })
    }

    /// The read-only form of a command that writes only if it has a STORE option.
    pub(crate) fn without_store(self) -> Option<Self> {
        let name = self.command().name;
        let is_twin = |other: &Command| other.name.strip_suffix("_ro") == Some(name);
        Self::new(self.family, self.family.commands().iter().position(is_twin)? as u8)
    }

    pub(crate) const fn family(self) -> Family {
        self.family
    }

    pub(super) const fn number(self) -> u8 {
        self.number
    }

    pub(crate) const fn command(self) -> &'static Command {
        &self.family.commands()[self.number as usize]
    }
}
