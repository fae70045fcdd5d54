//! How each kind of value is written in the file, in a variable and as a flag. A `name` parameter
//! is the placeholder for the value in `--help`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::num::ParseIntError;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Arg, ArgAction, value_parser};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};
use server_common::address::{Address, NodeAddresses, parse_listen};
use server_common::values::{self as scalar, parse_bool, parse_duration, parse_number, parse_size};
use toml::de::{Error, ValueDeserializer};

use super::{NumberOrWord, cpus, values};

/// A value, or the expected format.
pub(super) type Parsed<T> = Result<T, &'static str>;
/// The placeholder of a flag's value, and a function that adds clap's parser. Without a parser, the
/// flag is read like a variable.
pub(super) type Flag = (&'static str, fn(Arg) -> Arg);

/// How a setting of type `T` is read, shown and validated.
pub(super) struct Syntax<T> {
    pub(super) toml: fn(ValueDeserializer<'_>) -> Result<T, Error>,
    pub(super) text: Option<fn(&str) -> Parsed<T>>,
    pub(super) flag: Option<Flag>,
    pub(super) show: fn(&T) -> String,
    pub(super) unset: &'static str,
    pub(super) is_valid: fn(&T) -> bool,
    pub(super) requirement: &'static str,
}

impl<T> Syntax<T> {
    /// Says what it means to omit a setting without a default, if not "none".
    pub(super) const fn unset(self, unset: &'static str) -> Self {
        Self { unset, ..self }
    }

    /// Rejects an invalid value, unless a later source overrides it.
    pub(super) const fn require(self, is_valid: fn(&T) -> bool, requirement: &'static str) -> Self {
        Self { is_valid, requirement, ..self }
    }

    const fn with_text(self, text: fn(&str) -> Parsed<T>, flag: Flag) -> Self {
        Self { text: Some(text), flag: Some(flag), ..self }
    }
}

/// A value that only the file can set.
pub(super) const fn table<T: DeserializeOwned>(show: fn(&T) -> String) -> Syntax<T> {
    let (text, flag, unset, requirement) = (None, None, "none", "");
    let toml = |from: ValueDeserializer<'_>| T::deserialize(from);
    Syntax { toml, text, flag, show, unset, is_valid: |_| true, requirement }
}

pub(super) const fn number<T>(name: &'static str) -> Syntax<T>
where
    T: FromStr<Err = ParseIntError> + DeserializeOwned + Display + Clone + Send + Sync + 'static,
{
    Syntax { toml: |from| scalar::number(from), ..table(T::to_string) }
        .with_text(parse_number, (name, |arg| arg.value_parser(T::from_str)))
}

/// A number of bytes, with an optional unit.
pub(super) const fn size<T>() -> Syntax<T>
where
    T: TryFrom<u64> + DeserializeOwned + Display + Clone + Send + Sync + 'static,
{
    Syntax { toml: |from| scalar::size(from), ..table(T::to_string) }
        .with_text(parse_size, ("BYTES", |arg| arg.value_parser(parse_size::<T>)))
}

pub(super) const fn duration() -> Syntax<Duration> {
    let toml = |from: ValueDeserializer<'_>| {
        // A number has no unit, and gets the same error as its text.
        let text = String::deserialize(from).unwrap_or_default();
        parse_duration(&text).map_err(Error::custom)
    };
    let show = |time: &Duration| humantime::format_duration(*time).to_string();
    Syntax { toml, ..table(show) }.with_text(parse_duration, ("DURATION", |arg| arg))
}

pub(super) const fn boolean() -> Syntax<bool> {
    Syntax { toml: |from| scalar::boolean(from), ..table(bool::to_string) }
        .with_text(parse_bool, ("true|false", |arg| arg.value_parser(parse_bool)))
}

/// A boolean whose flag takes no value.
pub(super) const fn switch() -> Syntax<bool> {
    boolean().with_text(parse_bool, ("", |arg| arg.value_name(None).action(ArgAction::SetTrue)))
}

/// An address to bind. Clap checks only its syntax, so that the lookup of a name can be retried.
pub(super) const fn address() -> Syntax<SocketAddr> {
    let toml = |from: ValueDeserializer<'_>| {
        parse_listen(&String::deserialize(from)?).map_err(Error::custom)
    };
    Syntax { toml, ..table(SocketAddr::to_string) }.with_text(
        parse_listen,
        ("ADDR", |arg| {
            arg.value_parser(|text: &str| text.parse::<Address>().map(|_| text.to_owned()))
        }),
    )
}

/// An address that only clients resolve.
pub(super) const fn advertised_address() -> Syntax<Address> {
    table(Address::to_string).with_text(Address::from_str, ("ADDR", |arg| arg))
}

pub(super) const fn text(name: &'static str) -> Syntax<String> {
    table(String::clone).with_text(|text| Ok(text.into()), (name, |arg| arg))
}

/// Text that is never shown. It has no flag, which other users could read from the process list.
pub(super) const fn secret() -> Syntax<String> {
    let show = |text: &String| if text.is_empty() { "" } else { "(set)" }.to_owned();
    let toml = |from: ValueDeserializer<'_>| values::secret(from).map(Option::unwrap_or_default);
    Syntax { toml, flag: None, show, ..text("") }
}

pub(super) const fn path(name: &'static str) -> Syntax<PathBuf> {
    table(|path: &PathBuf| path.display().to_string())
        .with_text(|text| Ok(text.into()), (name, |arg| arg.value_parser(value_parser!(PathBuf))))
}

pub(super) const fn number_or_word() -> Syntax<NumberOrWord> {
    let show = |value: &NumberOrWord| match value {
        NumberOrWord::Number(number) => number.to_string(),
        NumberOrWord::Word(word) => word.clone(),
    };
    table(show).with_text(|text| Ok(values::number_or_word(text)), ("N", |arg| arg))
}

/// The file needs quotes even for one CPU, so that `cpus = 4` is not mistaken for a count.
pub(super) const fn cpu_list() -> Syntax<Vec<usize>> {
    let toml = |from: ValueDeserializer<'_>| {
        let text = String::deserialize(from).map_err(|_| cpus::EXPECTED);
        text.and_then(|text| cpus::parse(&text)).map_err(Error::custom)
    };
    let show = |list: &Vec<usize>| cpus::format(list);
    Syntax { toml, ..table(show) }.with_text(cpus::parse, ("LIST", |arg| arg))
}

pub(super) const fn node_list() -> Syntax<Vec<NodeAddresses>> {
    table(|nodes: &Vec<NodeAddresses>| {
        Vec::from_iter(nodes.iter().map(|n| format!("{}={}/{}", n.id, n.peer, n.client))).join(",")
    })
    .with_text(values::named_nodes, ("LIST", |arg| arg))
}

pub(super) const fn tuning() -> Syntax<BTreeMap<String, i64>> {
    let show = |table: &BTreeMap<String, i64>| {
        values::overrides(
            table.iter().map(|(name, value)| (name, super::tuning::Tuning::text(name, *value))),
        )
    };
    Syntax { toml: |from| values::tuning(from).map(Option::unwrap_or_default), ..table(show) }
}
