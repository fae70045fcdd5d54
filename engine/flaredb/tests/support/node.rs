//! The server's binary, and single requests to a node.

use std::io;
use std::net::SocketAddr;

use test_support::http;
use test_support::resp::{Reply, ask};
use test_support::wait::wait_for;

/// The server under test. Set `FLAREDB_BIN` to an absolute path to test another build.
pub(crate) const PROGRAM: &str = match option_env!("FLAREDB_BIN") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_flaredb"),
};

/// Waits until a node replies.
#[track_caller]
pub(crate) fn wait_until_up(address: SocketAddr) {
    wait_for(&format!("{address} replies"), || ask(address, &["PING"]));
}

/// Repeats an idempotent command on new connections until it succeeds.
#[track_caller]
pub(crate) fn retry_at(address: SocketAddr, line: &str) -> Reply {
    wait_for(line, || match ask(address, &Vec::from_iter(line.split(' '))) {
        failure @ (Ok(Reply::Error(_)) | Err(_)) => Err(failure),
        Ok(reply) => Ok(reply),
    })
}

/// Returns the fields of all INFO sections.
pub(crate) fn info(address: SocketAddr) -> io::Result<Vec<(String, String)>> {
    let reply = ask(address, &["INFO"])?;
    let fields = reply.text().lines().filter_map(|line| line.split_once(':'));
    Ok(fields.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
}

/// Returns one field of INFO. Panics if the node does not reply.
pub(crate) fn info_field(address: SocketAddr, name: &str) -> Option<String> {
    let fields = info(address).unwrap_or_else(|error| panic!("INFO at {address}: {error}"));
    fields.into_iter().find(|(field, _)| field == name).map(|(_, value)| value)
}

/// Returns a numeric field of INFO, which must exist.
pub(crate) fn info_number(address: SocketAddr, name: &str) -> u64 {
    let value = info_field(address, name).unwrap_or_else(|| panic!("INFO has no {name}"));
    value.parse().unwrap_or_else(|_| panic!("{name} is {value}"))
}

/// Returns the resident memory of a node, in bytes.
pub(crate) fn resident(address: SocketAddr) -> u64 {
    info_number(address, "used_memory_rss")
}

/// Returns the number `name` from INFO's line for each `core` or each `group`.
pub(crate) fn info_column(address: SocketAddr, kind: &str, name: &str) -> Vec<u64> {
    let lines = info(address).unwrap().into_iter().filter(|(field, _)| field.starts_with(kind));
    lines.filter_map(|(_, line)| Some(attribute(&line, ',', name)?.parse().unwrap())).collect()
}

/// Returns a counter of core 0.
pub(crate) fn core_number(address: SocketAddr, name: &str) -> u64 {
    info_column(address, "core", name)[0]
}

/// Looks up a name in a list of `name=value` pairs.
pub(crate) fn attribute<'a>(pairs: &'a str, separator: char, name: &str) -> Option<&'a str> {
    pairs.trim().split(separator).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the sample `flaredb_NAME` of `/metrics`, if the node replies and has it.
pub(crate) fn metric(address: SocketAddr, name: &str) -> Option<u64> {
    let (_, page) = http::get("/metrics").send(address).ok()?;
    let prefix = format!("flaredb_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}
