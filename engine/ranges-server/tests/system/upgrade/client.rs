//! A remote client that checks its results during an upgrade. `.ci/upgrade` also builds it with the
//! last release, as a program that runs until its input ends.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{env, io, thread};

use ranges::remote::{ConnectOptions, connect};
use ranges::{Client, Error, Failure, RequestId};

use crate::service::{Command, Store};

/// Repeats a request until the cluster serves it. No other failure is allowed.
fn retry<T>(mut request: impl FnMut() -> Result<T, Error<String>>) -> Result<T, String> {
    loop {
        match request() {
            Ok(reply) => return Ok(reply),
            Err(Error::Rejected { error, .. }) => return Err(error),
            Err(Error::Failed(Failure::Unavailable(_) | Failure::Uncertain)) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Uses each kind of call on keys that start with `name`. Returns the number of rounds.
pub(crate) fn run(addresses: &str, name: &str, stop: &AtomicBool) -> u64 {
    let client: Client<Store> = loop {
        match connect(addresses, ConnectOptions::new()).wait() {
            Ok(client) => break client,
            Err(_) => thread::sleep(std::time::Duration::from_millis(100)),
        }
    };
    let (list, copy) = (format!("{name}/a"), format!("{name}/z"));
    let (mut watch, mut expected, mut rounds) = (client.watch(&copy, ()), String::new(), 0);
    while !stop.load(Relaxed) {
        let (id, suffix) = (RequestId::random(), format!("{rounds} "));
        expected += &suffix;
        let append = || client.write_with_id(id, &list, Command::Append(suffix.clone())).wait();
        assert_eq!([retry(append), retry(append)], [0; 2].map(|_| Ok(Some(expected.clone()))));

        let closure = async |tx: ranges::Transaction<Store>| {
            tx.write(&copy, Command::Put(tx.read(&list, ()).await?.unwrap_or_default()));
            Ok(())
        };
        assert_eq!(retry(|| client.transact(closure).wait()), Ok(()));
        assert_eq!(retry(|| watch.next().wait()), Ok(Some(expected.clone())));
        let page = retry(|| client.scan(list.clone().., (), 1).wait()).map(|page| page.items);
        assert_eq!(page, Ok(vec![(list.clone().into_bytes(), Some(expected.clone()))]));
        let swap = || client.write(&list, Command::Swap { old: None, new: String::new() }).wait();
        assert_eq!(retry(swap), Err("the key has another value".to_owned()));
        rounds += 1;
        thread::sleep(std::time::Duration::from_millis(100));
    }
    rounds
}

#[allow(dead_code, reason = "only the program of the last release calls it")]
pub(crate) fn main() {
    let (addresses, stop) = (env::args().nth(1).unwrap_or_default(), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            stop.store(true, Relaxed);
        });
        assert!(run(&addresses, "old", &stop) > 0);
    });
}
