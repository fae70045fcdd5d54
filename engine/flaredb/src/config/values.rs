//! Values that are words: what they mean, and what is said of those that mean nothing.

use std::collections::BTreeMap;

use engine::{LogSync, OnDamage};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::{ConfigError, NodeEntry, NumberOrWord};
use crate::config::tuning::{Tunable, Tuning};

pub(super) fn number<T: std::str::FromStr>(
    key: &'static str,
    value: &str,
) -> Result<T, ConfigError> {
    let bad = |_| bad(key, value, "it has another form, such as 4 or true");
    value.parse().map_err(bad)
}

/// What is wrong with a file, on one line. Of addresses the parser says only that they are wrong.
pub(super) fn explained(message: &str) -> String {
    let address = "an address has the form IP:port, and names are not resolved";
    message.replace('\n', " ").replace("invalid socket address syntax", address)
}

pub(super) fn bad(key: &'static str, value: impl ToString, why: &'static str) -> ConfigError {
    ConfigError::Value { key, value: value.to_string(), why }
}

/// A secret: what is said of one that cannot be used does not show it.
pub(super) fn secret<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let hidden = |_| D::Error::custom("the password must be text in quotes");
    String::deserialize(from).map(Some).map_err(hidden)
}

/// A number if it is one, else a word.
#[must_use]
pub fn number_or_word(value: &str) -> NumberOrWord {
    value.parse().map_or_else(|_| NumberOrWord::Word(value.to_owned()), NumberOrWord::Number)
}

/// Nodes on one line: `1=peer/client,2=peer/client`.
///
/// # Errors
/// The line has another form.
pub fn nodes(line: &str) -> Result<Vec<NodeEntry>, ConfigError> {
    let one = |word: &str| {
        let (id, addrs) = word.split_once('=')?;
        let (peer, client) = addrs.split_once('/')?;
        Some(NodeEntry {
            id: id.trim().parse().ok()?,
            peer: peer.trim().parse().ok()?,
            client: client.trim().parse().ok()?,
        })
    };
    let all: Option<Vec<_>> = line.split(',').map(one).collect();
    all.ok_or_else(|| {
        bad("nodes", line, "it has the form 1=IP:port/IP:port,2=..., the peers' address first")
    })
}

pub(super) fn log_sync(given: Option<String>) -> Result<LogSync, ConfigError> {
    let Some(name) = given else { return Ok(LogSync::Auto) };
    let why = "it must be auto, dsync, flush or blocking";
    LogSync::from_name(&name).ok_or_else(|| bad("log_sync", name, why))
}

pub(super) fn on_damage(given: Option<String>) -> Result<OnDamage, ConfigError> {
    match given.as_deref() {
        None | Some("fail") => Ok(OnDamage::Fail),
        Some("isolate") => Ok(OnDamage::Isolate),
        Some(name) => Err(bad("on_log_damage", name, "it must be fail or isolate")),
    }
}

/// Whether the number of cores is left to the node.
pub(super) fn is_auto(given: &NumberOrWord) -> bool {
    matches!(given, NumberOrWord::Word(word) if word == "auto")
}

/// How many cores a node uses that begins.
pub(super) fn cores(given: Option<&NumberOrWord>) -> Result<usize, ConfigError> {
    let why = "it must be `auto` or a number from 1 to 1024";
    match given.filter(|given| !is_auto(given)) {
        None => Ok(std::thread::available_parallelism().map_or(1, usize::from).min(1024)),
        Some(NumberOrWord::Number(n @ 1..=1024)) => Ok(*n as usize),
        Some(NumberOrWord::Number(n)) => Err(bad("cores", n, why)),
        Some(NumberOrWord::Word(word)) => Err(bad("cores", word, why)),
    }
}

/// Whether each core is a node to clients.
pub(super) fn port_per_core(given: Option<String>) -> Result<bool, ConfigError> {
    match given.as_deref() {
        None | Some("node") => Ok(false),
        Some("core") => Ok(true),
        Some(other) => Err(bad("client_endpoint", other, "it must be node or core")),
    }
}

/// Whether CONFIG SET would take all of these.
pub(super) fn check_tuning(tuning: &BTreeMap<String, i64>) -> Result<(), ConfigError> {
    for (name, value) in tuning {
        let why = match Tuning::read(name.as_bytes(), value.to_string().as_bytes()) {
            Some(Ok((Tunable::MemoryBytes, _))) => "memory_bytes_max says that here",
            Some(Ok(_)) => continue,
            Some(Err(_)) => "the number is out of range",
            None => "CONFIG SET has no such setting",
        };
        return Err(bad("tuning", format!("{name} = {value}"), why));
    }
    Ok(())
}
