//! The commands and requests of the workload, and their Redis syntax.

use std::collections::BTreeSet;

use crate::reshard::connection::{Words, words};

/// The fields of a hash.
pub(super) const FIELDS: [&str; 2] = ["a", "b"];
/// The length of a list element, in hexadecimal digits.
pub(super) const ELEMENT_BYTES: usize = 5;

/// The place of a key in its object.
pub(super) type Key = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get(Key),
    GetMany(Vec<Key>),
    /// Reads all [`FIELDS`].
    GetFields(Key),
    Exists(Vec<Key>),
    Watch(Vec<Key>),
    /// Lists the keys of the object.
    Keys,
    DbSize,
    Set(Key, i64),
    /// With a TTL in milliseconds.
    SetFor(Key, i64, u64),
    SetMany(Vec<(Key, i64)>),
    SetManyIfAbsent(Vec<(Key, i64)>),
    SetField(Key, usize, i64),
    Append(Key, u64),
    Increment(Key, i64),
    Delete(Vec<Key>),
    Rename {
        from: Key,
        to: Key,
        replace: bool,
    },
    Copy {
        from: Key,
        to: Key,
        replace: bool,
    },
}

impl Command {
    pub(super) fn is_read(&self) -> bool {
        use Command::{DbSize, Exists, Get, GetFields, GetMany, Keys, Watch};
        matches!(self, Get(_) | GetMany(_) | GetFields(_) | Exists(_) | Watch(_) | Keys | DbSize)
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        match self {
            Self::Get(key)
            | Self::GetFields(key)
            | Self::Set(key, _)
            | Self::SetFor(key, ..)
            | Self::SetField(key, ..)
            | Self::Append(key, _)
            | Self::Increment(key, _) => vec![*key],
            Self::GetMany(keys) | Self::Exists(keys) | Self::Watch(keys) | Self::Delete(keys) => {
                keys.clone()
            }
            Self::SetMany(pairs) | Self::SetManyIfAbsent(pairs) => {
                pairs.iter().map(|(key, _)| *key).collect()
            }
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => vec![*from, *to],
            Self::Keys | Self::DbSize => Vec::new(),
        }
    }

    /// `names` are the keys of the object. They end in a colon and the object's number.
    pub(super) fn words(&self, names: &[String]) -> Words {
        let keys = Vec::from_iter(self.keys().into_iter().map(|key| &*names[key])).join(" ");
        let join = |pairs: &[(Key, i64)]| {
            Vec::from_iter(pairs.iter().map(|(key, value)| format!("{} {value}", names[*key])))
                .join(" ")
        };
        words(&match self {
            Self::Get(_) => format!("GET {keys}"),
            Self::GetMany(_) => format!("MGET {keys}"),
            Self::GetFields(_) => format!("HMGET {keys} {}", FIELDS.join(" ")),
            Self::Exists(_) => format!("EXISTS {keys}"),
            Self::Watch(_) => format!("WATCH {keys}"),
            Self::Keys => format!("KEYS *:{}", names[0].rsplit(':').next().unwrap_or_default()),
            Self::DbSize => "DBSIZE".to_owned(),
            Self::Set(_, value) => format!("SET {keys} {value}"),
            Self::SetFor(_, value, ttl_ms) => format!("SET {keys} {value} PX {ttl_ms}"),
            Self::SetMany(pairs) => format!("MSET {}", join(pairs)),
            Self::SetManyIfAbsent(pairs) => format!("MSETNX {}", join(pairs)),
            Self::SetField(_, field, value) => format!("HSET {keys} {} {value}", FIELDS[*field]),
            Self::Append(_, element) => format!("APPEND {keys} {element:0ELEMENT_BYTES$x}"),
            Self::Increment(_, amount) => format!("INCRBY {keys} {amount}"),
            Self::Delete(_) => format!("DEL {keys}"),
            Self::Rename { replace: true, .. } => format!("RENAME {keys}"),
            Self::Rename { replace: false, .. } => format!("RENAMENX {keys}"),
            Self::Copy { replace: true, .. } => format!("COPY {keys} REPLACE"),
            Self::Copy { replace: false, .. } => format!("COPY {keys}"),
        })
    }
}

/// An atomic request: one command, or several between MULTI and EXEC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) commands: Vec<Command>,
    pub(super) is_multi: bool,
    /// The place in the object's history of the WATCH that precedes it on its connection.
    pub(super) watch: Option<usize>,
}

impl From<Command> for Request {
    fn from(command: Command) -> Self {
        Self { commands: vec![command], is_multi: false, watch: None }
    }
}

impl Request {
    pub(super) fn multi(commands: Vec<Command>) -> Self {
        Self { commands, is_multi: true, watch: None }
    }

    pub(super) fn after_watch(self, watch: usize) -> Self {
        Self { watch: Some(watch), ..self }
    }

    pub(super) fn is_read(&self) -> bool {
        self.commands.iter().all(Command::is_read)
    }

    /// Whether it is a WATCH or follows one.
    pub(super) fn is_watching(&self) -> bool {
        self.watch.is_some() || matches!(self.commands[..], [Command::Watch(_)])
    }

    pub(super) fn keys(&self) -> BTreeSet<Key> {
        self.commands.iter().flat_map(Command::keys).collect()
    }

    pub(super) fn words(&self, names: &[String]) -> Vec<Words> {
        let commands = self.commands.iter().map(|command| command.words(names));
        match self.is_multi {
            true => [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]).collect(),
            false => commands.collect(),
        }
    }
}
