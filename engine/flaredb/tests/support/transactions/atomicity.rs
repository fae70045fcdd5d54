//! Clients of the multi-key commands, with two invariants: a token that is renamed among keys is
//! in exactly one of them, and a set of copies is either absent or complete and equal.

use test_support::resp::Reply;

use super::Snapshot;
use super::client::{self, Client, Request, ok, snapshot};

const HOLDERS: u64 = 6;
const COPIES: u64 = 4;
const TOKEN: &str = "token";

fn holders() -> Vec<String> {
    client::keys("holder", HOLDERS)
}

fn copies() -> Vec<String> {
    client::keys("copy", COPIES)
}

pub(crate) fn keys() -> Vec<String> {
    [holders(), copies()].concat()
}

pub(crate) fn set_up(client: &mut Client) {
    assert_eq!(client.retry(&Request::command(["SET", &holders()[0], TOKEN])), ok());
}

/// Panics unless both invariants hold.
pub(crate) fn check(source: &str, snapshot: &Snapshot) {
    token_holder(source, snapshot);
    check_copies(source, snapshot);
}

pub(crate) fn step(client: &mut Client) {
    let request = if client.rng.below(3) == 0 { move_token(client) } else { use_copies(client) };
    if let Some(request) = request {
        client.counts.add(&format!("atomicity: {}", request.name()));
    }
}

fn token_holder(source: &str, snapshot: &Snapshot) -> String {
    let held: Vec<_> = holders().iter().filter_map(|key| snapshot.get_key_value(key)).collect();
    match held[..] {
        [(key, value)] if value == TOKEN => key.clone(),
        _ => panic!("{source} does not show exactly one token: {held:?}"),
    }
}

fn check_copies(source: &str, snapshot: &Snapshot) {
    let values: Vec<_> = copies().iter().map(|key| snapshot.get(key)).collect();
    assert!(values.iter().all(|value| *value == values[0]), "{source} shows copies {values:?}");
}

/// Returns the request if it took effect.
fn move_token(client: &mut Client) -> Option<Request> {
    let keys = client.choose(holders(), HOLDERS);
    let values = client.reply(&Request::on_keys("MGET", &keys))?;
    let from = token_holder("MGET", &snapshot(&keys, values.list()));
    let to = keys.iter().find(|key| **key != from).unwrap();
    let (name, success) =
        client.rng.pick(&[("RENAME", ok()), ("RENAMENX", Reply::Integer(1))]).clone();
    let request = Request::command([name, &from, to]);
    let reply = client.reply(&request)?;
    if reply == Reply::Error("ERR no such key".to_owned()) {
        // Another client moved it first.
        return None;
    }
    assert_eq!(reply, success, "{request:?}");
    Some(request)
}

/// Returns the request if its outcome is known.
fn use_copies(client: &mut Client) -> Option<Request> {
    // The first key selects the coordinator, so the order varies.
    let keys = client.choose(copies(), COPIES);
    let value = client.rng.below(u64::MAX).to_string();
    let name =
        *client.rng.pick(&["MSET", "MSETNX", "COPY", "DEL", "UNLINK", "EXISTS", "TOUCH", "MGET"]);
    let request = match name {
        "MSET" | "MSETNX" => Request::set_all(name, &keys, &value),
        "COPY" => {
            let set = Request::command(["SET", &keys[0], &value]);
            let copy = |pair: &[String]| Request::command(["COPY", &pair[0], &pair[1], "REPLACE"]);
            Request::multi([set].into_iter().chain(keys.windows(2).map(copy)))
        }
        _ => Request::on_keys(name, &keys),
    };
    let reply = client.reply(&request)?;
    match name {
        "MSET" => assert_eq!(reply, ok()),
        "MSETNX" => assert!(matches!(reply, Reply::Integer(0 | 1)), "{reply:?}"),
        "COPY" => assert_eq!(reply.list()[1..], vec![Reply::Integer(1); keys.len() - 1]),
        "MGET" => check_copies(name, &snapshot(&keys, reply.list())),
        _ => assert!([0, COPIES as i64].contains(&reply.integer()), "{name}: {reply:?}"),
    }
    Some(request)
}
