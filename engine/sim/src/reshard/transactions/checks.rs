//! Selects the check for each kind of object, and holds the simple ones.

use std::collections::BTreeSet;

use flaredb::resp::reply::Reply;

use super::command::Command;
use super::objects::{Kind, Object, Operation};
use super::{cells, lists};
use crate::oracle::CheckResult;

/// An account holds its balance times this, plus the number of writes to it.
pub(super) const UNIT: i64 = 10_000;

/// The integer in a key; zero if the key is missing.
pub(super) fn number(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Nil => Some(0),
        Reply::Bulk(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
        _ => None,
    }
}

/// Checks the history of an object. Returns `false` if the search reached its limit.
pub(super) fn check(object: &Object) -> Result<bool, String> {
    check_kind(object).map_err(|with_cuts| {
        let (invariant, details) = match (check_kind(&object.without_cuts()), object.kind()) {
            (Ok(_), _) => ("Cut Contents", with_cuts),
            (Err(details), Kind::Lists) => ("Strict Serializability", details),
            (Err(details), Kind::Cells | Kind::Race | Kind::Token) => ("Linearizability", details),
            (Err(details), Kind::Bank) => ("Bank Total", details),
            (Err(details), Kind::Expiring) => ("Watched Expiry", details),
            (Err(details), Kind::Markers) => ("Complete Keyspace", details),
        };
        format!("{invariant}: keys {}: {details}", object.names().join(" "))
    })
}

fn check_kind(object: &Object) -> Result<bool, String> {
    let is_valid = match object.kind() {
        Kind::Lists => return lists::check(object).map(|()| true),
        Kind::Cells | Kind::Race | Kind::Token => return cells::check_history(object),
        Kind::Bank => has_zero_total,
        Kind::Expiring => sees_watched_key,
        Kind::Markers => sees_all_markers,
    };
    let invalid = object.history().iter().find(|operation| !is_valid(object, operation));
    invalid.map_or(Ok(true), |operation| Err(operation.to_string()))
}

fn has_zero_total(bank: &Object, operation: &Operation) -> bool {
    let balances = operation.values().map(|(_, value)| Some(number(value)?.div_euclid(UNIT)));
    let balances: Option<Vec<i64>> = balances.collect();
    balances.is_some_and(|all| all.len() < bank.names().len() || all.iter().sum::<i64>() == 0)
}

/// A transaction reads its watched key only if the WATCH saw it. So if it runs, the key exists.
fn sees_watched_key(_: &Object, operation: &Operation) -> bool {
    !operation.request.is_multi || operation.values().all(|(_, value)| value.as_bytes().is_some())
}

/// KEYS is sent after the MSET was acknowledged. A read sees all of the markers or none.
fn sees_all_markers(markers: &Object, operation: &Operation) -> bool {
    let names = BTreeSet::from_iter(markers.names().iter().map(String::as_bytes));
    let present = operation.values().filter(|(_, value)| **value != Reply::Nil).count();
    let is_created = |o: &Operation| {
        !o.request.is_read() && o.ended().is_some_and(|ended| ended < operation.started)
    };
    match operation.results().next() {
        Some((Command::Keys, Reply::Array(keys))) => {
            keys.len() == names.len() && names == keys.iter().filter_map(Reply::as_bytes).collect()
        }
        Some((Command::Keys, _)) => false,
        Some((Command::GetMany(_), _)) if present == 0 => !markers.history().iter().any(is_created),
        Some((Command::GetMany(_), _)) => present == names.len(),
        _ => true,
    }
}

/// DBSIZE must count every key that is never deleted and whose creation was acknowledged earlier.
pub(super) fn check_sizes(objects: &[Object]) -> CheckResult {
    let mut creations = Vec::new();
    for object in
        objects.iter().filter(|o| matches!(o.kind(), Kind::Lists | Kind::Bank | Kind::Markers))
    {
        for key in object.keys() {
            let writes =
                |o: &&Operation| o.results().any(|(c, _)| !c.is_read() && c.keys().contains(&key));
            creations
                .extend(object.history().iter().filter(writes).filter_map(Operation::ended).min());
        }
    }
    for operation in objects.iter().flat_map(Object::history) {
        let Some((Command::DbSize, reply)) = operation.results().next() else { continue };
        let known = creations.iter().filter(|at| **at < operation.started).count() as i64;
        if !matches!(reply, Reply::Integer(size) if *size >= known) {
            return Err(format!("Complete Keyspace: at least {known} keys exist: {operation}"));
        }
    }
    Ok(())
}
