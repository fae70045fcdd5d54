//! Command metadata: arity, flags and key positions.

use super::{Call, CommandResult, Sub};
use crate::kv::types::{CommandId, Keys};
use crate::resp::Args;

pub(crate) const WRITE: u16 = 1;
pub(crate) const READ: u16 = 1 << 1;
pub(crate) const MEMORY: u16 = 1 << 2;
pub(crate) const NO_SCRIPT: u16 = 1 << 3;
pub(crate) const LOADING: u16 = 1 << 4;
pub(crate) const STALE: u16 = 1 << 5;
pub(crate) const FAST: u16 = 1 << 6;
pub(crate) const NO_AUTH: u16 = 1 << 7;
pub(crate) const BUSY: u16 = 1 << 8;
pub(crate) const DANGEROUS: u16 = 1 << 9;
/// Runs immediately inside MULTI instead of being queued.
pub(crate) const NO_QUEUE: u16 = 1 << 10;
/// A write that may return a stored value.
pub(crate) const RETURNS: u16 = 1 << 11;
/// May make the client wait for a key.
pub(crate) const BLOCKING: u16 = 1 << 12;
/// The positions of its keys depend on its arguments.
const MOVABLE_KEYS: u16 = 1 << 13;
pub(crate) const PUBSUB: u16 = 1 << 14;

/// The flags that COMMAND shows, in the order Redis shows them.
pub(crate) const FLAG_NAMES: [(u16, &str); 12] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (MEMORY, "denyoom"),
    (PUBSUB, "pubsub"),
    (NO_SCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (MOVABLE_KEYS, "movablekeys"),
    (BUSY, "allow_busy"),
];

/// The command group reported by COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Scripting,
    PubSub,
    Transactions,
    Generic,
    Connection,
    Server,
    Cluster,
}

/// A command.
#[derive(Clone, Copy)]
pub(crate) struct Spec {
    /// Its place in the table.
    pub(crate) number: u8,
    /// Its name in lower case.
    pub(crate) name: &'static str,
    /// How many words it has, its name included; at least so many if negative.
    pub(crate) arity: i8,
    /// Its flags.
    pub(crate) flags: u16,
    /// The place of the first key; 0 if there is none.
    pub(crate) first_key: usize,
    /// The place of the last key; counted from the end if negative.
    pub(crate) last_key: isize,
    /// From one key to the next.
    pub(crate) key_step: usize,
    /// Set if the three fields above do not describe all keys.
    pub(crate) movable_keys: Option<Keys>,
    /// Set for the commands of lists, sets, sorted sets and streams.
    pub(crate) collection: Option<CommandId>,
    /// What it is about.
    pub(crate) category: Category,
    /// One sentence about it.
    pub(crate) summary: &'static str,
    /// Its subcommands.
    pub(crate) subs: &'static [Sub],
    /// What it does.
    pub(crate) run: fn(&mut Call<'_>) -> CommandResult,
}

impl std::fmt::Debug for Spec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Spec {
    /// A command without keys or subcommands.
    pub(super) const fn new(
        category: Category,
        name: &'static str,
        arity: i8,
        flags: u16,
        summary: &'static str,
        run: fn(&mut Call<'_>) -> CommandResult,
    ) -> Self {
        Self {
            number: 0,
            name,
            arity,
            flags,
            first_key: 0,
            last_key: 0,
            key_step: 0,
            movable_keys: None,
            collection: None,
            category,
            summary,
            subs: &[],
            run,
        }
    }

    pub(super) const fn with_keys(self, keys: Keys) -> Self {
        let movable = Self { flags: self.flags | MOVABLE_KEYS, movable_keys: Some(keys), ..self };
        match keys {
            Keys::Range { first, last } => {
                Self { first_key: first, last_key: last, key_step: 1, ..self }
            }
            Keys::Counted { destination: true, .. } => {
                Self { first_key: 1, last_key: 1, key_step: 1, ..movable }
            }
            Keys::Counted { .. } | Keys::Streams => movable,
        }
    }

    /// The positions of all keys among the words of a command.
    pub(crate) fn key_positions(&self, args: &Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let movable = self.movable_keys.map(|keys| keys.positions(args.len(), &|at| args.at(at)));
        let fixed = self.key_range(args.len()).filter(|_| movable.is_none());
        let fixed = fixed.map(|(first, last)| (first..=last).step_by(self.key_step));
        fixed.into_iter().flatten().chain(movable.into_iter().flatten())
    }

    /// Whether the command may have so many words.
    pub(crate) fn allows(&self, words: usize) -> bool {
        arity_allows(self.arity, words)
    }

    /// The places of the first and the last key in a command of so many words.
    pub(crate) fn key_range(&self, words: usize) -> Option<(usize, usize)> {
        if self.first_key == 0 || words <= self.first_key {
            return None;
        }
        let last = match usize::try_from(self.last_key) {
            Ok(last) => last,
            Err(_) => words.checked_sub(self.last_key.unsigned_abs())?,
        };
        (last >= self.first_key && last < words).then_some((self.first_key, last))
    }

    /// How many values a command of so many words may give at most.
    pub(crate) fn values(&self, words: usize) -> usize {
        // SET gives the old value only if it is told to.
        let plain = self.flags & MEMORY != 0 && self.arity < 0 && !self.allows(words - 1);
        let gives = self.flags & READ != 0 || self.flags & RETURNS != 0 && !plain;
        if gives { self.keys(words).max(self.movable_keys.is_some().into()) } else { 0 }
    }

    /// How many keys there are in a command of so many words.
    pub(crate) fn keys(&self, words: usize) -> usize {
        self.key_range(words).map_or(0, |(first, last)| (last - first) / self.key_step.max(1) + 1)
    }

    /// The access control categories, as COMMAND shows them.
    pub(crate) fn categories(&self) -> impl Iterator<Item = &'static str> {
        let category = match self.category {
            Category::String => "@string",
            Category::Hash => "@hash",
            Category::List => "@list",
            Category::Set => "@set",
            Category::SortedSet => "@sortedset",
            Category::Stream => "@stream",
            Category::Scripting => "@scripting",
            Category::PubSub => "@pubsub",
            Category::Transactions => "@transaction",
            Category::Generic => "@keyspace",
            Category::Connection => "@connection",
            Category::Server | Category::Cluster => "",
        };
        let has = |flag: u16, name: &'static str| if self.flags & flag != 0 { name } else { "" };
        let speed = if self.flags & FAST != 0 { "@fast" } else { "@slow" };
        let all = [has(WRITE, "@write"), has(READ, "@read"), category, speed];
        let rare = [has(BLOCKING, "@blocking"), has(DANGEROUS, "@dangerous")];
        all.into_iter().chain(rare).filter(|name| !name.is_empty())
    }
}

/// Whether an arity allows so many words.
pub(crate) fn arity_allows(arity: i8, words: usize) -> bool {
    let stated = usize::from(arity.unsigned_abs());
    if arity < 0 { words >= stated } else { words == stated }
}
