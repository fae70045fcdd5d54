//! Parsing and validation of individual setting values.

use std::collections::BTreeMap;
use std::fmt::Display;

use engine::{LogSync, OnCorruption};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use server_common::address::NodeAddresses;
use server_common::values::parse_number;

use super::{ConfigError, NumberOrWord};
use crate::config::tuning::{Tunable, Tuning};
use crate::kv::events::Classes;

const EXPECTED_ADDRESS: &str = "expected IP:port";

/// Puts a TOML error on one line, and adds the expected format to address errors.
pub(super) fn explained(message: &str) -> String {
    message.replace('\n', " ").replace("invalid socket address syntax", EXPECTED_ADDRESS)
}

pub(super) fn invalid(key: &'static str, value: impl ToString, why: &'static str) -> ConfigError {
    ConfigError::Value { key, value: value.to_string(), why }
}

/// Deserializes the password without including its value in errors.
pub(super) fn secret<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let hidden = |_| D::Error::custom("the password must be a quoted string");
    String::deserialize(from).map(Some).map_err(hidden)
}

/// Deserializes the `[tuning]` table, whose numbers may be quoted.
pub(super) fn tuning<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<BTreeMap<String, i64>>, D::Error> {
    let parse = |(name, value): (String, toml::Value)| {
        // Checked first, because the error for a value would show a misplaced password.
        if !Tuning::has(&name) {
            let why = format!("unknown field `{name}` in [tuning]: CONFIG SET has no such setting");
            return Err(D::Error::custom(why));
        }
        if Tuning::has_letters(name.as_bytes()) {
            let classes = value.as_str().ok_or("expected a string of letters such as \"Ex\"");
            let classes = classes.and_then(|letters| Classes::parse(letters.as_bytes()));
            let invalid = |why| serde::de::Error::custom(format!("`{name}`: {why}"));
            return Ok((name.clone(), classes.map_err(invalid)?.bits().into()));
        }
        let number = match Tuning::is_size(&name) {
            true => server_common::values::size(value),
            false => server_common::values::number(value),
        };
        let invalid = |error: toml::de::Error| format!("`{name}`: {}", error.message());
        let number = number.map_err(|error| serde::de::Error::custom(invalid(error)))?;
        Ok((name, number))
    };
    let table = Option::<BTreeMap<String, toml::Value>>::deserialize(from)?;
    table.map(|table| table.into_iter().map(parse).collect()).transpose()
}

/// Formats the entries of a table as `key=value` pairs.
pub(super) fn overrides(entries: impl Iterator<Item = (impl Display, impl Display)>) -> String {
    let pairs: Vec<_> = entries.map(|(key, value)| format!("{key}={value}")).collect();
    if pairs.is_empty() { "(defaults)".to_owned() } else { pairs.join(",") }
}

/// Returns a keyword in its standard form.
pub(super) fn keyword(word: &str) -> String {
    word.trim().to_ascii_lowercase()
}

/// Parses `value` as a number, falling back to a keyword.
#[must_use]
pub(super) fn number_or_word(value: &str) -> NumberOrWord {
    value.parse().map_or_else(|_| NumberOrWord::Word(value.to_owned()), NumberOrWord::Number)
}

/// Parses a node list of the form `1=peer/client,2=peer/client`.
pub(super) fn named_nodes(line: &str) -> Result<Vec<NodeAddresses>, &'static str> {
    let one = |word: &str| {
        let (id, addrs) = word.split_once('=')?;
        let (peer, client) = addrs.split_once('/')?;
        Some(NodeAddresses {
            id: id.trim().parse().ok()?,
            peer: peer.trim().parse().ok()?,
            client: client.trim().parse().ok()?,
        })
    };
    let all: Option<Vec<_>> = line.split(',').map(one).collect();
    all.ok_or("expected ID=PEER_HOST:PORT/CLIENT_HOST:PORT, separated by commas")
}

pub(super) fn log_sync(name: &str) -> Result<LogSync, ConfigError> {
    let why = "expected auto, dsync, flush or blocking";
    LogSync::from_name(&keyword(name)).ok_or_else(|| invalid("log_sync", name, why))
}

pub(super) fn on_corruption(given: &str) -> Result<OnCorruption, ConfigError> {
    match keyword(given).as_str() {
        "fail" => Ok(OnCorruption::Fail),
        "isolate" | "repair" => Ok(OnCorruption::Isolate),
        name => Err(invalid("on_wal_corruption", name, "expected fail, isolate or repair")),
    }
}

/// Whether the number of cores is left to the node.
pub(super) fn is_auto(given: &NumberOrWord) -> bool {
    matches!(given, NumberOrWord::Word(word) if keyword(word) == "auto")
}

/// How many cores a node uses that begins.
pub(super) fn cores(given: &NumberOrWord) -> Result<usize, ConfigError> {
    let why = "expected `auto` or a number from 1 to 1024";
    match given {
        _ if is_auto(given) => {
            Ok(std::thread::available_parallelism().map_or(1, usize::from).min(1024))
        }
        NumberOrWord::Number(n @ 1..=1024) => Ok(*n as usize),
        NumberOrWord::Number(n) => Err(invalid("cores", n, why)),
        NumberOrWord::Word(word) => match parse_number(word) {
            Ok(number) => cores(&NumberOrWord::Number(number)),
            Err(_) => Err(invalid("cores", word, why)),
        },
    }
}

/// Whether each core is a node to clients.
pub(super) fn port_per_core(given: &str) -> Result<bool, ConfigError> {
    match keyword(given).as_str() {
        "node" => Ok(false),
        "core" => Ok(true),
        other => Err(invalid("client_endpoint", other, "expected node or core")),
    }
}

/// Checks that CONFIG SET would accept all of these settings.
pub(super) fn check_tuning(tuning: &BTreeMap<String, i64>) -> Result<(), ConfigError> {
    for (name, value) in tuning {
        let why = match Tuning::read(name.as_bytes(), Tuning::text(name, *value).as_bytes()) {
            Some(Ok((Tunable::MemoryBytes, _))) => "use the top-level memory_bytes_max instead",
            Some(Ok(_)) => continue,
            Some(Err(_)) => "the number is out of range",
            None => "CONFIG SET has no such setting",
        };
        return Err(invalid("tuning", format!("{name} = {value}"), why));
    }
    Ok(())
}
