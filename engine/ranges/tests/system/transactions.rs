//! Closures that read keys, scan spans and issue commands.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use ranges::kv::{Command, Get, KeyValue, Mismatch};
use ranges::{Bytes, Client, Error, Failure, KeyRange, RequestId, TestCluster, Transaction};
use tempfile::TempDir;
use test_support::settings::scaled;

type Outcome<T = ()> = Result<T, Error<Mismatch>>;

/// The keys `a` and `z` lie in different ranges.
pub(crate) fn start(nodes: u64) -> (TempDir, TestCluster<KeyValue>) {
    let dir = test_support::temp_dir();
    let cluster = TestCluster::new(dir.path(), nodes, KeyValue).unwrap();
    cluster.split_at("m").unwrap();
    (dir, cluster)
}

pub(crate) fn put(number: u64) -> Command {
    Command::Put(number.to_string().into())
}

pub(crate) fn number(value: Option<Bytes>) -> u64 {
    value.map_or(0, |value| String::from_utf8_lossy(&value).parse().unwrap())
}

fn numbers(client: &Client<KeyValue>) -> Vec<u64> {
    client.read_many([("a", Get), ("z", Get)]).wait().unwrap().into_iter().map(number).collect()
}

/// Returns the new number of `a`.
async fn increment_both(tx: Transaction<KeyValue>) -> Outcome<u64> {
    let next = number(tx.read("a", Get).await?) + 1;
    tx.write("a", put(next));
    tx.write("z", put(number(tx.read("z", Get).await?) + 1));
    Ok(next)
}

#[test]
fn contending_closures_each_commit_once_and_run_at_most_twice() {
    let (_dir, cluster) = start(3);
    cluster.set_round_trip(Duration::from_millis(2));
    let (clients, rounds) = (12, scaled(4));
    let run_client = |client: Client<KeyValue>| {
        let commit = |_| {
            let runs = Cell::new(0);
            let closure = async |tx| {
                runs.set(runs.get() + 1);
                increment_both(tx).await
            };
            let result = client.transact(closure).wait().unwrap();
            assert!(runs.get() <= 2, "{runs:?} runs");
            result
        };
        Vec::from_iter((0..rounds).map(commit))
    };
    let mut seen = thread::scope(|scope| {
        let clients = (0..clients).map(|index| cluster.client(index % 3 + 1));
        let threads = Vec::from_iter(clients.map(|client| scope.spawn(move || run_client(client))));
        Vec::from_iter(threads.into_iter().flat_map(|thread| thread.join().unwrap()))
    });
    seen.sort_unstable();
    assert!(seen.into_iter().eq(1..=clients * rounds));
    assert_eq!(numbers(&cluster.client(1)), [clients * rounds; 2]);
}

#[test]
fn reads_and_scans_see_the_commands_of_their_run() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    client.write_many(["a", "c", "n", "z"].map(|key| (key, put(1)))).wait().unwrap();
    let transaction = client.transact(async |tx| {
        tx.write("a", Command::Delete);
        tx.write("b", put(2));
        tx.write("n", put(3));
        assert_eq!(tx.read_many([("n", Get), ("a", Get)]).await?, [Some("3".into()), None]);
        let first = tx.scan(.., Get, 3).await?;
        let last = tx.scan_reverse(.., Get, 9).await?;
        assert_eq!((first.rest, last.rest), (Some(("n\0"..).into()), None));
        let text = |(key, value): (Vec<u8>, _)| format!("{}{}", key.escape_ascii(), number(value));
        Ok([first.items, last.items].map(|items| String::from_iter(items.into_iter().map(text))))
    });
    assert_eq!(transaction.wait().unwrap(), ["b2c1n3", "z1n3c1b2"]);
    assert_eq!(numbers(&client), [0, 1]);
}

#[test]
fn a_key_that_appears_in_a_scanned_span_repeats_the_closure() {
    let (_dir, cluster) = start(1);
    let (client, runs) = (cluster.client(1), Cell::new(0));
    let transaction = client.transact(async |tx| {
        runs.set(runs.get() + 1);
        let count = tx.scan("b".."y", Get, 9).await?.items.len();
        if runs.get() == 1 {
            cluster.split_at("p").unwrap();
            client.write("q", put(0)).await?;
        }
        tx.write("a", put(10 + count as u64));
        Ok(())
    });
    transaction.wait().unwrap();
    assert_eq!((runs.get(), numbers(&client)), (2, vec![11, 0]));
}

#[test]
fn only_an_error_or_a_panic_of_valid_reads_reaches_the_caller() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let mismatch = Command::CompareAndSet { expected: Some("none".into()), new: None };
    let Err(rejected) = client.write("b", mismatch.clone()).wait() else { panic!("accepted") };
    let fail = |tx: &Transaction<KeyValue>, kind| match kind {
        0 => Err(rejected.clone()),
        1 => panic!("on purpose"),
        _ => {
            tx.write("b", mismatch.clone());
            Ok(())
        }
    };
    for kind in 0..3 {
        let runs = Cell::new(0);
        let torn = client.transact(async |tx| {
            runs.set(runs.get() + 1);
            let first = tx.read("a", Get).await?;
            if runs.get() == 1 {
                client.transact(increment_both).await?;
            }
            if first == tx.read("z", Get).await? { Ok(()) } else { fail(&tx, kind) }
        });
        assert_eq!((torn.wait(), runs.get()), (Ok(()), 2));

        let real = client.transact(async |tx| {
            increment_both(tx.clone()).await?;
            fail(&tx, kind)
        });
        match (kind, catch_unwind(AssertUnwindSafe(|| real.wait()))) {
            (0, Ok(Err(Error::Rejected { position: 0, .. }))) | (1, Err(_)) => {}
            (2, Ok(Err(Error::Rejected { position: 2, .. }))) => {}
            other => panic!("{other:?}"),
        }
        assert_eq!(numbers(&client), [kind + 1; 2]);
    }
}

#[test]
fn a_request_id_has_one_value_on_all_nodes_and_after_a_split() {
    let (_dir, cluster) = start(3);
    let id = RequestId::random();
    let call = |node| cluster.client(node).transact_with_id(id, increment_both).wait();
    thread::scope(|scope| {
        for call in [1, 2, 3].map(|node| scope.spawn(move || call(node))) {
            assert_eq!(call.join().unwrap(), Ok(1));
        }
    });
    assert_eq!(cluster.client(1).transact(increment_both).wait(), Ok(2));
    ["a", "z"].into_iter().for_each(|key| cluster.split_at(key).unwrap());
    assert_eq!(call(2), Ok(1));
    // A repetition may have other keys, since they can depend on its reads.
    let other_keys = cluster.client(3).transact_with_id(id, async |tx| {
        tx.write("n", put(7));
        Ok(7)
    });
    assert_eq!((other_keys.wait(), cluster.client(3).get("n").wait()), (Ok(1_u64), Ok(None)));
    assert_eq!(numbers(&cluster.client(2)), [2, 2]);
}

#[test]
fn a_transaction_past_a_limit_is_refused_and_changes_nothing() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let name = |index: u32| format!("k{index:05}");
    let too_large = async |tx: Transaction<KeyValue>, kind| {
        tx.write("a", put(1));
        match kind {
            0 => (0..16_384).for_each(|index| tx.write(name(index), put(1))),
            1 => (0..4).for_each(|it| tx.write(name(it), Command::Put(vec![0; 1 << 20].into()))),
            // The closure cannot hide a failure.
            2 => drop(tx.read([0; 5000], Get).await),
            _ => {
                for index in 0..400 {
                    tx.scan(name(index)..name(999), Get, 1).await?;
                }
            }
        }
        Ok(())
    };
    for (kind, cause) in
        ["16384 reads", "the transaction has", "a key has", "overlap"].iter().enumerate()
    {
        let result = client.transact(async |tx| too_large(tx, kind).await).wait();
        let is_expected = |text: &String| text.contains(cause);
        assert!(
            matches!(&result, Err(Error::Failed(Failure::TooLarge(it))) if is_expected(it)),
            "{result:?}"
        );
    }
    assert_eq!(client.scan(.., Get, 9).wait().unwrap().items, []);
}

#[test]
fn a_span_can_be_deleted_while_a_closure_holds_a_part_without_keys() {
    let (_dir, cluster) = start(1);
    let (client, runs) = (cluster.client(1), Cell::new(0));
    client.write_many(["b", "y"].map(|key| (key, put(1)))).wait().unwrap();
    let transaction = client.transact(async |tx| {
        runs.set(runs.get() + 1);
        tx.read("z", Get).await?;
        tx.scan(KeyRange::prefix("c/"), Get, 9).await?;
        match runs.get() {
            1 => client.write("z", put(1)).await.map(drop),
            _ => client.delete_keys("a".."z").await,
        }
    });
    assert_eq!((transaction.wait(), runs.get()), (Ok(()), 2));
    assert_eq!(client.scan(.., Get, 9).wait().unwrap().items, [("z".into(), Some("1".into()))]);
}

#[test]
fn a_transaction_can_move_to_another_thread() {
    let (_dir, cluster) = start(1);
    async fn borrowing(client: &Client<KeyValue>, key: &str) -> Outcome<u64> {
        let owned = key.to_owned();
        let closure = async |tx: Transaction<KeyValue>| {
            tx.scan(.., Get, 1).await?;
            tx.read_many([(key, Get)]).await?;
            tx.read(owned, Get).await?;
            increment_both(tx).await
        };
        client.snapshot(Duration::from_secs(60)).await?.read(key, Get).await?;
        client.watch(key, Get).next().await?;
        client.transact(closure).await
    }
    let client = cluster.client(1);
    let task = async move { borrowing(&client, "a").await };
    assert_eq!(thread::spawn(|| futures_lite::future::block_on(task)).join().unwrap(), Ok(1));
}
