//! The description of a command, which is the first part of its row in a command table.
//!
//! Clients read it through COMMAND, and some refuse to send commands that it does not list.

pub(crate) mod acl;
mod flags;
mod import;
mod keys;
pub(crate) mod tip;

pub(crate) use flags::*;
pub(crate) use import::ImportRule;
pub(crate) use keys::{Keys, sort_options, stream_options};

/// Everything about a command or subcommand but its implementation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meta {
    /// In lower case.
    pub(crate) name: &'static str,
    /// The number of words including the name, or the negated minimum.
    pub(crate) arity: i8,
    pub(crate) keys: Keys,
    pub(crate) flags: Flags,
    pub(crate) syntax: &'static str,
    pub(crate) summary: &'static str,
    key_use: &'static [&'static str],
    pub(crate) tips: &'static [&'static str],
    pub(crate) import: ImportRule,
}

impl Meta {
    pub(crate) const fn new(name: &'static str, arity: i8, keys: Keys, flags: Flags) -> Self {
        let flags = if keys.are_movable() { flags | MOVABLE_KEYS } else { flags };
        let import = ImportRule::Replay;
        Self { name, arity, keys, flags, syntax: "", summary: "", key_use: &[], tips: &[], import }
    }

    /// A subcommand, to which the keys and flags of its command apply. `arity` counts both names.
    pub(crate) const fn sub(name: &'static str, arity: i8) -> Self {
        Self::new(name, arity, Keys::None, 0)
    }

    /// Sets the texts of COMMAND DOCS and HELP. In `syntax`, lower-case words are placeholders and
    /// upper-case words are literals. `[]` marks optional arguments, `{}` groups, `|` separates
    /// alternatives, and `...` follows a repeatable argument.
    pub(crate) const fn docs(self, syntax: &'static str, summary: &'static str) -> Self {
        Self { syntax, summary, ..self }
    }

    /// Like [`Meta::docs`], for a command without arguments.
    pub(crate) const fn summary(self, summary: &'static str) -> Self {
        self.docs("", summary)
    }

    /// Sets Redis's key flags for the first key, and then for the others if they differ.
    pub(crate) const fn key_use(self, key_use: &'static [&'static str]) -> Self {
        Self { key_use, ..self }
    }

    /// Sets the [tips](tip).
    pub(crate) const fn tips(self, tips: &'static [&'static str]) -> Self {
        Self { tips, ..self }
    }

    /// Sets how an import translates the command. By default, a write runs unchanged.
    pub(crate) const fn import(self, import: ImportRule) -> Self {
        Self { import, ..self }
    }

    pub(crate) const fn with_flags(mut self, flags: Flags) -> Self {
        self.flags |= flags;
        self
    }

    pub(crate) const fn has(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }

    /// Whether the command may have this many words.
    pub(crate) fn allows(&self, words: usize) -> bool {
        let stated = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= stated } else { words == stated }
    }

    /// Returns the [`Meta::key_use`] of the subcommand or the command, or its default.
    pub(crate) fn key_flags(&self, sub: Option<&Self>) -> &'static [&'static str] {
        match sub.filter(|sub| !sub.key_use.is_empty()).unwrap_or(self).key_use {
            [] if self.has(READ) => &["RO access"],
            [] => &["RW access update"],
            stated => stated,
        }
    }
}
