//! The description of a collection command: its arguments, keys and implementation.

use std::ops::Range;

use super::{Args, Db, DbMut, Kind, Reply, Result};
use crate::kv::number::parse_i64;
use crate::kv::{COLLECTION_VERSION, COMMAND_VERSION};

/// May need more memory, so it is refused above the memory limit.
pub(crate) const GROWS: u8 = 1;
/// Takes constant or logarithmic time.
pub(crate) const FAST: u8 = 1 << 1;
/// A write that returns stored elements.
pub(crate) const RETURNS: u8 = 1 << 2;
/// Uses [`Args::seed`].
pub(crate) const RANDOM: u8 = 1 << 3;
/// Outside transactions and scripts, the connection waits while the reply is null.
pub(crate) const BLOCKS: u8 = 1 << 4;

type ReadFn = fn(&Db<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;
type WriteFn = fn(&mut DbMut<'_>, &Args<'_>, &mut Reply<'_>) -> Result<()>;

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

/// A row of a type's command table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    id: Id,
    pub(crate) name: &'static str,
    /// The number of words including the name, or the negated minimum.
    pub(crate) arity: i8,
    pub(crate) keys: Keys,
    pub(crate) flags: u8,
    /// The arguments, in the notation of `command/syntax.rs`.
    pub(crate) syntax: &'static str,
    pub(crate) summary: &'static str,
    /// Redis's key flags for the first key, then for the others. Empty for the default.
    pub(crate) key_use: &'static [&'static str],
    pub(super) run: Run,
}

impl Command {
    pub(super) const fn read(
        id: Id,
        name: &'static str,
        arity: i8,
        keys: Keys,
        run: ReadFn,
    ) -> Self {
        Self::new(id, name, arity, keys, Run::Read(run))
    }

    pub(super) const fn write(
        id: Id,
        name: &'static str,
        arity: i8,
        keys: Keys,
        run: WriteFn,
    ) -> Self {
        Self::new(id, name, arity, keys, Run::Write(run))
    }

    const fn new(id: Id, name: &'static str, arity: i8, keys: Keys, run: Run) -> Self {
        Self { id, name, arity, keys, flags: 0, syntax: "", summary: "", key_use: &[], run }
    }

    pub(super) const fn flags(self, flags: u8) -> Self {
        Self { flags, ..self }
    }

    pub(super) const fn syntax(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }

    pub(super) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(super) const fn key_use(self, key_use: &'static [&'static str]) -> Self {
        Self { key_use, ..self }
    }

    /// The command version that introduced the command.
    pub(crate) const fn since(&self) -> u8 {
        self.id.since
    }

    pub(crate) const fn writes(&self) -> bool {
        matches!(self.run, Run::Write(_))
    }

    pub(crate) const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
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

/// Which words of a command are keys. The name is at position 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// From `first` through `last`, which counts from the end if it is negative.
    Range { first: usize, last: isize },
    /// As many as the word at `count_at` says, right after it. With `destination`, also word 1.
    Counted { destination: bool, count_at: usize },
    /// The first half of the words after `STREAMS`.
    Streams,
}

impl Keys {
    pub(crate) const FIRST: Self = Self::Range { first: 1, last: 1 };

    /// The ascending positions of the keys among `len` words. None if the words are malformed.
    pub(crate) fn positions<'a>(
        self,
        len: usize,
        word: &dyn Fn(usize) -> &'a [u8],
    ) -> impl Iterator<Item = usize> + Clone + use<> {
        let range = self.range(len, word).filter(|range| range.end <= len).unwrap_or_default();
        let has_destination = matches!(self, Self::Counted { destination: true, .. });
        (has_destination && !range.is_empty()).then_some(1).into_iter().chain(range)
    }

    fn range<'a>(self, len: usize, word: &dyn Fn(usize) -> &'a [u8]) -> Option<Range<usize>> {
        match self {
            Self::Range { first, last: last @ 0.. } => Some(first..last as usize + 1),
            Self::Range { first, last } => Some(first..len.checked_add_signed(last + 1)?),
            Self::Counted { count_at, .. } => {
                let count = (count_at < len).then(|| parse_i64(word(count_at)))??;
                Some(count_at + 1..(count_at + 1).checked_add(usize::try_from(count).ok()?)?)
            }
            Self::Streams => {
                // Every option before STREAMS has one value.
                let mut options = (1..len).step_by(2);
                let first = options.find(|at| word(*at).eq_ignore_ascii_case(b"streams"))? + 1;
                ((len - first) % 2 == 0).then(|| first..first + (len - first) / 2)
            }
        }
    }
}
