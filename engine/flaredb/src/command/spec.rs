//! A row of a command table: a [`Meta`] and its handler.

use std::ops::Deref;

use super::session::Span;
use super::{Call, CommandError, CommandResult, docs};
use crate::kv::types::CommandId;
use crate::resp::Args;
use crate::slots::slot_of;
use crate::spec::acl::{Categories, category};
use crate::spec::{ADMIN, BLOCKING, DANGEROUS, DENY_OOM, FAST, KEYSPACE, Meta, NO_SCRIPT};
use crate::spec::{PUBSUB, READ, RETURNS, WRITE};
use crate::state::pubsub::Kind;

/// The command group reported by COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Bitmap,
    HyperLogLog,
    Geo,
    Sort,
    Scripting,
    PubSub,
    Transactions,
    Generic,
    Connection,
    Server,
    Cluster,
}

impl Category {
    /// Returns its group in COMMAND DOCS, and its ACL category if it has one.
    pub(super) fn names(self) -> (&'static str, Categories) {
        match self {
            Self::String => ("string", const { category(b"string") }),
            Self::Hash => ("hash", const { category(b"hash") }),
            Self::List => ("list", const { category(b"list") }),
            Self::Set => ("set", const { category(b"set") }),
            Self::SortedSet => ("sorted-set", const { category(b"sortedset") }),
            Self::Stream => ("stream", const { category(b"stream") }),
            Self::Bitmap => ("bitmap", const { category(b"bitmap") }),
            Self::HyperLogLog => ("hyperloglog", const { category(b"hyperloglog") }),
            Self::Geo => ("geo", const { category(b"geo") }),
            Self::Sort => {
                ("generic", const { category(b"list") | category(b"set") | category(b"sortedset") })
            }
            Self::Scripting => ("scripting", const { category(b"scripting") }),
            Self::PubSub => ("pubsub", const { category(b"pubsub") }),
            Self::Transactions => ("transactions", const { category(b"transaction") }),
            Self::Generic => ("generic", const { category(b"keyspace") }),
            Self::Connection => ("connection", const { category(b"connection") }),
            Self::Server => ("server", 0),
            Self::Cluster => ("cluster", 0),
        }
    }
}

/// What the connection does for a command besides calling its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    None,
    Exec,
    Watch,
    /// EVAL or one of its variants.
    Script,
    Publish(Kind),
    Subscribe(Kind),
    Unsubscribe(Kind),
    Select,
    Monitor,
    Config,
    Ping,
    Reset,
    Quit,
    /// SENTINEL, which may wait for the master.
    Sentinel,
}

/// A command or subcommand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    meta: Meta,
    /// Its index in [`SPECS`](super::SPECS), which assigns it.
    pub(crate) number: u16,
    /// The category of its table, also assigned by [`SPECS`](super::SPECS).
    pub(crate) category: Category,
    pub(crate) role: Role,
    /// Set for the commands that are logged as their arguments.
    pub(super) collection: Option<CommandId>,
    pub(super) subs: &'static [Spec],
    pub(super) key_use_by: Option<fn(&Args<'_>) -> &'static str>,
    pub(super) handler: fn(&mut Call<'_>) -> CommandResult,
}

/// The subcommand of every command that has subcommands.
static HELP: Spec = Meta::sub("help", 2).run(docs::help);

impl Meta {
    /// Completes the row of a command that only selects a subcommand.
    pub(super) const fn with_subcommands(self, subs: &'static [Spec]) -> Spec {
        self.run(super::dispatch).subcommands(subs)
    }

    /// Completes the row of a command that the connection parses.
    pub(super) const fn run(self, handler: fn(&mut Call<'_>) -> CommandResult) -> Spec {
        Spec {
            meta: self,
            number: 0,
            category: Category::Generic,
            role: Role::None,
            collection: None,
            subs: &[],
            key_use_by: None,
            handler,
        }
    }
}

impl Deref for Spec {
    type Target = Meta;

    fn deref(&self) -> &Meta {
        &self.meta
    }
}

impl Spec {
    pub(super) const fn role(self, role: Role) -> Self {
        Self { role, ..self }
    }

    pub(super) const fn subcommands(self, subs: &'static [Self]) -> Self {
        Self { subs, ..self }
    }

    /// Sets the function that gives the key flags, if they depend on the arguments.
    pub(super) const fn key_use_by(self, key_use: fn(&Args<'_>) -> &'static str) -> Self {
        Self { key_use_by: Some(key_use), ..self }
    }

    /// Like [`Deref::deref`], for constants.
    pub(super) const fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The positions of all keys among the words of a command.
    pub(crate) fn key_positions(&self, args: &Args<'_>) -> impl Iterator<Item = usize> + use<> {
        self.keys.positions(args.len(), &|at| args.at(at))
    }

    /// The slots of a command's keys.
    #[inline(always)]
    pub(crate) fn slots(&self, args: &Args<'_>) -> Span {
        let fixed = self.keys.fixed_range(args.len());
        if fixed.len() == 1 && !self.keys.are_movable() {
            return Span::One(slot_of(args.at(fixed.start)));
        }
        let mut slots = self.key_positions(args).map(|position| slot_of(args.at(position)));
        let Some(first) = slots.next() else { return Span::None };
        if slots.all(|slot| slot == first) { Span::One(first) } else { Span::Many }
    }

    /// The most stored values that a command of this many words may return.
    pub(crate) fn values(&self, words: usize) -> usize {
        // SET returns the old value only with an option.
        let is_plain = self.has(DENY_OOM) && self.arity < 0 && !self.allows(words - 1);
        if !self.has(READ) && (!self.has(RETURNS) || is_plain) {
            return 0;
        }
        let keys = self.keys.fixed_range(words).step_by(self.keys.step()).len();
        keys.max(self.keys.are_movable().into())
    }

    /// Whether it is a write or a script that may return stored data, as SET does only with GET.
    pub(crate) fn returns_data(&self, args: &Args<'_>) -> bool {
        self.has(RETURNS) && self.key_use_by.is_none_or(|key_use| key_use(args).contains("access"))
    }

    pub(crate) fn publishes(&self) -> bool {
        matches!(self.role, Role::Publish(_))
    }

    pub(crate) fn publishes_to_shard(&self) -> bool {
        self.role == Role::Publish(Kind::Shard)
    }

    /// Whether a script may call the command with these words.
    pub(crate) fn is_allowed_in_script(&self, args: &Args<'_>) -> bool {
        match self.sub(args) {
            Ok(Some(sub)) if std::ptr::eq(sub, &raw const HELP) => true,
            Ok(Some(sub)) if sub.has(KEYSPACE) => false,
            _ => !self.has(NO_SCRIPT | KEYSPACE),
        }
    }

    /// The name, followed by that of a subcommand as in `config|get`.
    pub(crate) fn full_name(&self, sub: Option<&Self>) -> String {
        sub.map_or(self.name.to_owned(), |sub| format!("{}|{}", self.name, sub.name))
    }

    /// The subcommand of this name, in any case.
    pub(crate) fn sub_named(&self, name: &[u8]) -> Option<&'static Self> {
        self.rows().flatten().find(|sub| name.eq_ignore_ascii_case(sub.name.as_bytes()))
    }

    /// The subcommand that the second word names, if there are both.
    pub(crate) fn sub(&self, args: &Args<'_>) -> Result<Option<&'static Self>, CommandError> {
        if self.subs.is_empty() || args.len() == 1 {
            return Ok(None);
        }
        let Some(sub) = self.sub_named(args.at(1)) else {
            return Err(CommandError::unknown_subcommand(self.name, args.at(1)));
        };
        if !sub.allows(args.len()) {
            return Err(CommandError::sub_arity(self.name, sub.name));
        }
        Ok(Some(sub))
    }

    /// Returns `None` for the command itself, then its subcommands with HELP.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Option<&'static Self>> + use<> {
        let help = (!self.subs.is_empty()).then_some(&HELP);
        [None].into_iter().chain(self.subs.iter().chain(help).map(Some))
    }

    /// The ACL categories of the command or of one of its subcommands. They equal those in Redis.
    pub(crate) fn categories(&self, sub: Option<&Self>) -> Categories {
        const SLOW: Categories = category(b"slow");
        let (_, group) = self.category.names();
        let mut flags = self.flags | sub.map_or(0, |sub| sub.flags);
        match (sub, self.role) {
            (Some(sub), _) if std::ptr::eq(sub, &raw const HELP) => {
                return SLOW | if self.has(PUBSUB) { 0 } else { group };
            }
            // It cannot run without a subcommand.
            (None, _) if !self.subs.is_empty() && !self.allows(1) => return SLOW,
            (_, Role::Script | Role::Exec) => return SLOW | group,
            _ if flags & ADMIN != 0 => flags |= DANGEROUS,
            _ => {}
        }
        let has = |flag, set: Categories| if flags & flag != 0 { set } else { 0 };
        // READONLY, READWRITE and ASKING.
        let is_mode = self.category == Category::Cluster && self.has(FAST);
        (if is_mode { const { category(b"connection") } } else { group })
            | if self.has(FAST) { const { category(b"fast") } } else { SLOW }
            | has(READ, const { category(b"read") })
            | has(WRITE, const { category(b"write") })
            | has(ADMIN, const { category(b"admin") })
            | has(BLOCKING, const { category(b"blocking") })
            | has(DANGEROUS, const { category(b"dangerous") })
    }
}
