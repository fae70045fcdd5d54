//! The server's binary, and single requests to a node.

use std::net::SocketAddr;
use std::time::Duration;

use super::resp::{Connection, Reply};

/// The server under test. Set `FLAREDB_BIN` to an absolute path to test another build.
pub(crate) const PROGRAM: &str = match option_env!("FLAREDB_BIN") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_flaredb"),
};

/// Asks a node one question over a connection of its own.
pub(crate) fn ask(address: SocketAddr, words: &[&str]) -> std::io::Result<Reply> {
    Connection::open(address, Duration::from_secs(5))?.call(words)
}

/// The fields of all INFO sections of a node.
pub(crate) fn info(address: SocketAddr) -> std::io::Result<Vec<(String, String)>> {
    let reply = ask(address, &["INFO"])?;
    let fields = reply.text().lines().filter_map(|line| line.split_once(':'));
    Ok(fields.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
}

/// One number of INFO; panics if the node does not answer or has no such field.
pub(crate) fn info_number(address: SocketAddr, name: &str) -> u64 {
    let fields = info(address).unwrap_or_else(|error| panic!("{address}, asked for INFO: {error}"));
    let field = fields.iter().find(|(field, _)| field == name);
    let (_, value) = field.unwrap_or_else(|| panic!("INFO has no {name}"));
    value.parse().unwrap_or_else(|_| panic!("{name} is {value}"))
}

/// One number in INFO's line for core 0.
pub(crate) fn core_number(address: SocketAddr, name: &str) -> u64 {
    let fields = info(address).unwrap();
    let (_, core) = fields.iter().find(|(field, _)| field == "core0").unwrap();
    let value = core.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    value.unwrap().parse().unwrap()
}
