//! A remote client that appends to lists, and the check of its history and that of `client.py`.
//!
//! Each line is JSON: the start and the end of a request, and its steps. A step has a key, the
//! element that it has appended if any, and then the key's list.

use std::path::Path;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use linearizability::list_append::{History, Outcome, Transaction};
use ranges::{Client, Error};

use crate::service::{Command, Store};

pub(crate) const KEYS: [&str; 4] = ["a0", "a1", "z2", "z3"];

pub(crate) type Step = (String, Option<u64>, String);

pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64
}

/// Prints its history until `stop` exists. The client must hide every failure of a node.
pub(crate) fn run_client(client: &Client<Store>, stop: &Path) {
    for round in (0..).take_while(|_| !stop.exists()) {
        let (element, started) = (2 * round as u64, now());
        let (first, second) = (KEYS[round % 4], KEYS[(round + 1 + round / 4 % 3) % 4]);
        let append = || Command::Append(format!("{element} "));
        let (appended, lists) = match round % 3 {
            0 => ([None; 2], client.read_many([(first, ()), (second, ())]).wait()),
            1 => (
                [Some(element); 2],
                client.write_many([(first, append()), (second, append())]).wait(),
            ),
            _ => {
                let closure = client.transact(async |tx| {
                    tx.write(second, append());
                    Ok::<_, Error<String>>(vec![
                        tx.read(first, ()).await?,
                        tx.read(second, ()).await?,
                    ])
                });
                ([None, Some(element)], closure.wait())
            }
        };
        let lists = lists.unwrap().into_iter().map(Option::unwrap_or_default);
        let steps = [first, second].into_iter().zip(appended).zip(lists);
        let steps = Vec::from_iter(steps.map(|((key, element), list)| (key, element, list)));
        println!("\n{}", serde_json::json!([started, now(), steps]));
        thread::sleep(Duration::from_millis(30));
    }
}

pub(crate) fn record(history: &mut History, (started, ended, steps): (u64, u64, Vec<Step>)) {
    let mut transaction = Transaction::new(started, Outcome::Ok { ended });
    for (name, appended, list) in steps {
        let key = KEYS.iter().position(|key| *key == name).unwrap() as u64;
        transaction = appended.into_iter().fold(transaction, |it, element| it.append(key, element));
        let list = list.split_whitespace().map(|element| element.parse().unwrap());
        transaction = transaction.read(key, Vec::from_iter(list));
    }
    history.record(transaction);
}

/// Adds the lines of a client's output, and returns their number.
pub(crate) fn record_output(history: &mut History, output: &str) -> usize {
    let lines = output.lines().filter(|line| line.starts_with('['));
    lines.map(|line| record(history, serde_json::from_str(line).unwrap())).count()
}
