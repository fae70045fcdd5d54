//! Parsing and validation of individual setting values.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use engine::{LogSync, OnDamage};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use server_common::address::{NodeAddresses, parse_listen};
use server_common::values::{parse_bool, parse_number, parse_size};

use super::{ConfigError, NodeEntry, NumberOrWord};
use crate::config::tuning::{Tunable, Tuning};

const EXPECTED_ADDRESS: &str = "expected IP:port";

pub(super) fn number<T: std::str::FromStr>(
    key: &'static str,
    value: &str,
) -> Result<T, ConfigError> {
    parse_number(value).map_err(|why| invalid(key, value, why))
}

pub(super) fn size<T: TryFrom<u64>>(key: &'static str, value: &str) -> Result<T, ConfigError> {
    parse_size(value).map_err(|why| invalid(key, value, why))
}

pub(super) fn boolean(key: &'static str, value: &str) -> Result<bool, ConfigError> {
    parse_bool(value).map_err(|why| invalid(key, value, why))
}

pub(super) fn address(key: &'static str, value: &str) -> Result<SocketAddr, ConfigError> {
    parse_listen(value).map_err(|why| invalid(key, value, why))
}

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
    #[derive(Deserialize)]
    struct Number(#[serde(deserialize_with = "server_common::values::number")] i64);
    let table = Option::<BTreeMap<String, Number>>::deserialize(from)?;
    Ok(table.map(|table| table.into_iter().map(|(name, value)| (name, value.0)).collect()))
}

/// Returns a keyword in its standard form.
fn keyword(word: &str) -> String {
    word.trim().to_ascii_lowercase()
}

/// Parses `value` as a number, falling back to a keyword.
#[must_use]
pub fn number_or_word(value: &str) -> NumberOrWord {
    value.parse().map_or_else(|_| NumberOrWord::Word(value.to_owned()), NumberOrWord::Number)
}

/// Parses a node list of the form `1=peer/client,2=peer/client`.
///
/// # Errors
/// Fails if an entry is malformed or an address is not `IP:port`.
pub fn nodes(line: &str) -> Result<Vec<NodeEntry>, ConfigError> {
    let entries: Vec<_> = named_nodes(line)?.iter().map(NodeEntry::of).collect();
    if entries.iter().any(NodeEntry::has_name) {
        return Err(invalid("nodes", line, EXPECTED_ADDRESS));
    }
    Ok(entries)
}

/// Like [`nodes`], but also accepts host names.
pub(super) fn named_nodes(line: &str) -> Result<Vec<NodeAddresses>, ConfigError> {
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
    all.ok_or_else(|| {
        invalid("nodes", line, "expected ID=PEER_HOST:PORT/CLIENT_HOST:PORT, separated by commas")
    })
}

pub(super) fn log_sync(given: Option<String>) -> Result<LogSync, ConfigError> {
    let Some(name) = given else { return Ok(LogSync::Auto) };
    let why = "expected auto, dsync, flush or blocking";
    LogSync::from_name(&keyword(&name)).ok_or_else(|| invalid("log_sync", name, why))
}

pub(super) fn on_corruption(given: Option<String>) -> Result<OnDamage, ConfigError> {
    match given.as_deref().map(keyword).as_deref() {
        None | Some("fail") => Ok(OnDamage::Fail),
        Some("isolate" | "repair") => Ok(OnDamage::Isolate),
        Some(name) => Err(invalid("on_wal_corruption", name, "expected fail, isolate or repair")),
    }
}

/// Whether the number of cores is left to the node.
pub(super) fn is_auto(given: &NumberOrWord) -> bool {
    matches!(given, NumberOrWord::Word(word) if keyword(word) == "auto")
}

/// How many cores a node uses that begins.
pub(super) fn cores(given: Option<&NumberOrWord>) -> Result<usize, ConfigError> {
    let why = "expected `auto` or a number from 1 to 1024";
    match given.filter(|given| !is_auto(given)) {
        None => Ok(std::thread::available_parallelism().map_or(1, usize::from).min(1024)),
        Some(NumberOrWord::Number(n @ 1..=1024)) => Ok(*n as usize),
        Some(NumberOrWord::Number(n)) => Err(invalid("cores", n, why)),
        Some(NumberOrWord::Word(word)) => match parse_number(word) {
            Ok(number) => cores(Some(&NumberOrWord::Number(number))),
            Err(_) => Err(invalid("cores", word, why)),
        },
    }
}

/// Whether each core is a node to clients.
pub(super) fn port_per_core(given: Option<String>) -> Result<bool, ConfigError> {
    match given.as_deref().map(keyword).as_deref() {
        None | Some("node") => Ok(false),
        Some("core") => Ok(true),
        Some(other) => Err(invalid("client_endpoint", other, "expected node or core")),
    }
}

/// Whether CONFIG SET would take all of these.
pub(super) fn check_tuning(tuning: &BTreeMap<String, i64>) -> Result<(), ConfigError> {
    for (name, value) in tuning {
        let why = match Tuning::read(name.as_bytes(), value.to_string().as_bytes()) {
            Some(Ok((Tunable::MemoryBytes, _))) => "use the top-level memory_bytes_max instead",
            Some(Ok(_)) => continue,
            Some(Err(_)) => "the number is out of range",
            None => "CONFIG SET has no such setting",
        };
        return Err(invalid("tuning", format!("{name} = {value}"), why));
    }
    Ok(())
}
