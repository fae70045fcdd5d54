//! Scans of rows from both ends, and scans of keys that fetch their own pages.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use futures_lite::{StreamExt, future};
use ranges::{Client, Error, Failure, KeyRange, Rows, Scan, Service, TestCluster};
use serde::{Deserialize, Serialize};
use test_support::settings::scaled;
use test_support::temp_dir;

/// A key has rows with numbers. A query replies with the first, unless it is one of those below.
struct Numbers;

const SKIPPED: u64 = 1;
const REJECTED: u64 = 2;
const PANICS: u64 = 3;

#[derive(Serialize, Deserialize)]
enum Command {
    /// Stores a number in this many rows.
    Fill(u8, u64),
    /// Changes some rows, and replies with all, taken from the ends that these flags choose.
    ChangeAndScan(Vec<bool>),
}

impl Service for Numbers {
    type Command = Command;
    type Query = ();
    type Reply = Vec<u64>;
    type Error = u64;

    fn apply(&self, _: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<Vec<u64>, u64> {
        let ends = match command {
            Command::Fill(count, number) => {
                (0..count).for_each(|name| rows.store([name], &number));
                return Ok(Vec::new());
            }
            Command::ChangeAndScan(ends) => ends,
        };
        rows.clear([2]..[5]);
        rows.delete([7]);
        [0, 3, 9].into_iter().for_each(|name| rows.store([name], &5_u64));
        assert!(rows.contains([3]) && !rows.contains([4]) && !rows.is_empty());
        let mut scan = rows.load_each::<u64>(..);
        let taken =
            ends.iter().map(|is_back| if *is_back { scan.next_back() } else { scan.next() });
        Ok(taken.flatten().map(|(name, number)| u64::from(name[0]) * 10 + number).collect())
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Vec<u64>, u64> {
        match rows.load([0]).unwrap() {
            PANICS => panic!("on purpose"),
            number @ (SKIPPED | REJECTED) => Err(number),
            number => Ok(vec![number]),
        }
    }

    fn skips_key(error: &u64) -> bool {
        *error == SKIPPED
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("{number:06}").into_bytes()
}

fn fill(client: &Client<Numbers>, keys: impl Iterator<Item = u64>, number: fn(u64) -> u64) {
    let write = |it| client.write(key(it), Command::Fill(1 + (it % 5 / 4 * 11) as u8, number(it)));
    Vec::from_iter(keys.map(write)).into_iter().for_each(|write| drop(write.wait().unwrap()));
}

fn keys_of(scan: Scan<Numbers>) -> Vec<Vec<u8>> {
    scan.into_iter().map(|item| item.unwrap().0).collect()
}

#[test]
fn a_scan_of_rows_sees_the_changes_of_its_command_from_both_ends() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Numbers).unwrap();
    let (client, t, f) = (cluster.client(1), true, false);
    for (key, ends, expected) in [
        ("a", [f; 9], [5, 10, 35, 50, 60, 80, 95]),
        ("b", [t; 9], [95, 80, 60, 50, 35, 10, 5]),
        ("c", [t, f, f, t, t, f, t, f, t], [95, 5, 10, 80, 60, 35, 50]),
    ] {
        client.write(key, Command::Fill(9, 0)).wait().unwrap();
        assert_eq!(
            client.write(key, Command::ChangeAndScan(ends.into())).wait().unwrap(),
            expected
        );
    }
}

#[test]
fn keys_are_scanned_in_both_orders_beside_locks_splits_and_a_restart() {
    let (dir, count) = (temp_dir(), scaled(1500));
    let mut cluster = TestCluster::new(dir.path(), 3, Numbers).unwrap();
    fill(&cluster.client(1), 0..count, |it| if it % 3 == 1 { SKIPPED } else { 0 });
    let expected =
        |keys: std::ops::Range<u64>| Vec::from_iter(keys.filter(|it| it % 3 != 1).map(key));
    let check = |client: &Client<Numbers>| {
        let (low, high) = (count / 4, count / 2 + 1);
        for (range, mut keys) in [
            (KeyRange::all(), expected(0..count)),
            ((key(low)..key(high)).into(), expected(low..high)),
            ((key(high)..key(low)).into(), Vec::new()),
        ] {
            assert!(keys_of(client.scan_all(range.clone(), ())) == keys);
            keys.reverse();
            assert!(keys_of(client.scan_all(range, ()).reverse()) == keys);
        }
    };
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        // Its first keys are locked most of the time.
        scope.spawn(|| {
            let writes = [(0, 0), (1, SKIPPED), (count / 6 * 3, 0), (count / 3 * 3 - 3, 0)];
            while !is_over.load(Relaxed) {
                let writes = writes.map(|(it, number)| (key(it), Command::Fill(1, number)));
                cluster.client(1).write_many(writes).wait().unwrap();
            }
        });
        let scans = scope.spawn(|| {
            for at in [count / 2, count / 4, count / 2 + 1, count / 2 + 2] {
                thread::scope(|scope| {
                    scope.spawn(|| check(&cluster.client(2)));
                    cluster.split_at(key(at)).unwrap();
                });
            }
        });
        let result = scans.join();
        is_over.store(true, Relaxed);
        result.unwrap();
    });
    cluster.stop(3);
    cluster.start(3).unwrap();
    // Its router knows no range yet.
    let client = cluster.client(3);
    let last = future::block_on(client.scan_all(.., ()).reverse().take(2).collect::<Vec<_>>());
    assert!(
        last.into_iter().map(|it| it.unwrap().0).eq(expected(0..count).into_iter().rev().take(2))
    );
    check(&client);
}

#[test]
fn an_error_follows_the_earlier_keys_and_names_its_key_and_the_rest() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Numbers).unwrap();
    let client = cluster.client(1);
    fill(&client, 0..6, |it| [0, SKIPPED, REJECTED, 0, PANICS, 0][it as usize]);
    let take_all = |range: KeyRange, is_reverse: bool| {
        let scan = client.scan_all(range, ());
        let mut items = Vec::from_iter(if is_reverse { scan.reverse() } else { scan });
        let error = items.pop().unwrap().unwrap_err();
        (Vec::from_iter(items.into_iter().map(|item| item.unwrap().0)), error)
    };
    let (keys, error) = take_all(KeyRange::all(), false);
    assert_eq!((keys, error.key()), (vec![key(0)], Some(&key(2)[..])));
    assert_eq!(error.error(), &Error::Rejected { position: 0, error: REJECTED });
    assert!(error.to_string().contains("\"000002\""), "{error}");
    let (keys, error) = take_all(error.rest().unwrap().clone(), false);
    assert_eq!((keys, error.key()), (vec![key(3)], Some(&key(4)[..])));
    assert!(matches!(error.error(), Error::Failed(Failure::Panicked(_))), "{error}");
    let (keys, error) = take_all(KeyRange::all(), true);
    assert_eq!((keys, error.rest()), (vec![key(5)], Some(&(..key(4)).into())));

    let (_, error) = take_all((vec![0; 1 << 20]..).into(), true);
    assert!(matches!(error.into_error(), Error::Failed(Failure::TooLarge(_))));
    let scan = client.scan_all(.., ());
    let on_shard = cluster.engine(1).spawn_on(0, |_| async { scan.into_iter().next() });
    let error = on_shard.unwrap().wait().unwrap().unwrap().unwrap_err();
    assert_eq!(error.into_error(), Failure::WouldBlock.into());
}

#[test]
fn a_closure_handles_a_query_that_begins_to_fail_between_its_runs() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Numbers).unwrap();
    let (client, is_first) = (cluster.client(1), AtomicBool::new(true));
    fill(&client, 0..2, |_| 0);
    cluster.split_at(key(1)).unwrap();
    let transaction = client.transact(async |tx| {
        let replies = [tx.read(key(0), ()).await, tx.read(key(1), ()).await];
        if is_first.swap(false, Relaxed) {
            client.write(key(1), Command::Fill(1, REJECTED)).await?;
        }
        tx.write(key(0), Command::Fill(1, 7));
        Ok(replies)
    });
    assert_eq!(transaction.wait(), Ok([Ok(vec![0]), Err(Error::rejected(REJECTED))]));
}
