//! Checks list-append histories for strict serializability.

use flaredb::resp::reply::Reply;
use linearizability::list_append::{self, History, Transaction};

use super::command::{Command, ELEMENT_BYTES, Key, Request};
use super::objects::{Object, Operation, Outcome, values};

/// The elements of a list, or `None` if the reply is not a list.
fn elements(reply: &Reply) -> Option<Vec<u64>> {
    let element = |digits| u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
    match reply {
        Reply::Nil => Some(Vec::new()),
        Reply::Bulk(bytes) => bytes.chunks(ELEMENT_BYTES).map(element).collect(),
        _ => None,
    }
}

fn transaction(object: &Object, operation: &Operation) -> Result<Transaction, String> {
    let (outcome, replies) = match &operation.outcome {
        Outcome::Done(_, replies) if replies.is_empty() => (list_append::Outcome::Failed, &[][..]),
        Outcome::Done(ended, replies) => (list_append::Outcome::Ok { ended: *ended }, &replies[..]),
        Outcome::Refused => (list_append::Outcome::Failed, &[][..]),
        Outcome::Unknown => (list_append::Outcome::Unknown, &[][..]),
    };
    let mut transaction = Transaction::new(operation.started, outcome);
    let read = |transaction: Transaction, (key, value): (Key, &Reply)| {
        let list = elements(value).ok_or_else(|| format!("not a list: {operation}"))?;
        Ok::<_, String>(transaction.read(key as u64, list))
    };
    // A list that was read after its WATCH is unchanged when the transaction commits.
    let Request { commands, is_multi, watch } = &operation.request;
    if *is_multi && watch.is_some() {
        let watched = object.history().iter().filter(|o| o.request.watch == *watch);
        transaction = watched.flat_map(Operation::values).try_fold(transaction, read)?;
    }
    for (place, command) in commands.iter().enumerate() {
        if let Command::Append(key, element) = command {
            transaction = transaction.append(*key as u64, *element);
        }
        let mut seen = replies.get(place).into_iter().flat_map(|reply| values(command, reply));
        transaction = seen.try_fold(transaction, read)?;
    }
    Ok(operation.pipeline.into_iter().fold(transaction, Transaction::on_connection))
}

/// Returns a description of the anomaly, if there is one.
pub(super) fn check(object: &Object) -> Result<(), String> {
    let mut history = History::default();
    for operation in object.history() {
        history.record(transaction(object, operation)?);
    }
    history.check().map_err(|anomaly| anomaly.to_string())?;
    check_lengths(object)
}

/// The reply to an APPEND must match the element's position in the longest read.
fn check_lengths(object: &Object) -> Result<(), String> {
    let mut longest = vec![Vec::new(); object.names().len()];
    for (key, value) in object.history().iter().flat_map(Operation::values) {
        if value.as_bytes().is_some_and(|list| list.len() > longest[key].len() * ELEMENT_BYTES) {
            longest[key] = elements(value).unwrap_or_default();
        }
    }
    for operation in object.history() {
        for (command, reply) in operation.results() {
            let Command::Append(key, element) = command else { continue };
            let position = longest[*key].iter().position(|known| known == element);
            if position.is_none_or(|at| *reply != Reply::Integer(((at + 1) * ELEMENT_BYTES) as i64))
            {
                return Err(format!("element {element} is at position {position:?}: {operation}"));
            }
        }
    }
    Ok(())
}
