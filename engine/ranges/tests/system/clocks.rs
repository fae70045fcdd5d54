//! Wall clocks that are wrong.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use ranges::{Client, Error, Failure, RequestId, TestCluster};
use test_support::wait::{TIMEOUT, wait_for};

use crate::trees::{Command, Reply, Trees};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

fn id_ahead(ahead: Duration) -> RequestId {
    let time = UNIX_EPOCH.elapsed().unwrap() + ahead;
    RequestId::new(time.as_millis() as u64, time.as_nanos())
}

fn add(client: &Client<Trees>, id: RequestId, amount: u64) -> Result<Reply, Error<()>> {
    client.write_with_id(id, "a", Command::Add(amount)).wait()
}

/// Waits until a node uses an agreed time that is about `ahead`. It then refuses an ID of half an
/// hour before that, which a node without an agreed time leaves to the range.
fn await_agreed_time(client: &Client<Trees>, ahead: Duration) {
    let hasty = client.with_timeout(Duration::ZERO);
    wait_for("the agreed time", || {
        let unix_ms = (UNIX_EPOCH.elapsed().unwrap() + ahead - HOUR / 2).as_millis() as u64;
        add(&hasty, RequestId::new(unix_ms, 1), 0) == Err(Failure::Expired.into())
            && !matches!(add(&hasty, id_ahead(ahead), 0), Err(Error::Failed(Failure::Expired)))
    });
}

#[test]
fn contended_requests_recover_with_the_clock() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::new(dir.path(), 3, Trees).unwrap();
    cluster.split_at("m").unwrap();
    cluster.set_round_trip(Duration::from_millis(2));
    let transfer = |client: &Client<Trees>| {
        client.write_many([("a", Command::Add(1)), ("z", Command::Add(1))]).wait()
    };
    // It takes a majority to make node 1 use the wrong time.
    (1..=2).for_each(|node| cluster.set_clock_ahead(node, 2 * HOUR));
    await_agreed_time(&cluster.client(1), 2 * HOUR);
    transfer(&cluster.client(1)).unwrap();
    (1..=2).for_each(|node| cluster.set_clock_ahead(node, Duration::ZERO));
    (1..=3).for_each(|node| await_agreed_time(&cluster.client(node), Duration::ZERO));

    // After a restart, node 3 has never seen that time. Its requests keep both keys contended.
    cluster.stop(3);
    cluster.start(3).unwrap();
    let is_over = AtomicBool::new(false);
    let results = thread::scope(|scope| {
        for _ in 0..16 {
            let (client, is_over) = (cluster.client(3), &is_over);
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    transfer(&client).unwrap();
                }
            });
        }
        let rounds = (0..10).map(|_| transfer(&cluster.client(1)));
        let results: Result<Vec<_>, _> = rounds.collect();
        is_over.store(true, Relaxed);
        results
    });
    results.unwrap();
}

#[test]
fn one_clock_expires_no_request_id() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::new(dir.path(), 3, Trees).unwrap();
    let (wrong, right, early) = (cluster.client(1), cluster.client(2), RequestId::random());
    await_agreed_time(&wrong, Duration::ZERO);
    assert_eq!(add(&right, early, 1), Ok(Reply::Number(1)));
    for ahead in [DAY, DAY + 11 * MINUTE] {
        cluster.set_clock_ahead(1, ahead);
        let refused = add(&wrong, id_ahead(ahead), 1);
        assert!(matches!(refused, Err(Error::Failed(Failure::InvalidId(_)))), "{refused:?}");
        // This many receipts make the range look for expired ones.
        let writes =
            [(); 70].map(|()| wrong.write_with_id(RequestId::random(), "b", Command::Add(1)));
        writes.into_iter().for_each(|write| _ = write.wait().unwrap());
    }
    assert_eq!(add(&wrong, early, 1), Ok(Reply::Number(1)));
    assert_eq!(add(&right, RequestId::random(), 1), Ok(Reply::Number(2)));
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_refuses_no_correct_id() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::new(dir.path(), 3, Trees).unwrap();
    // The clock of node 1 is first fast, and then slow.
    for (count, own, others) in [(1, DAY, Duration::ZERO), (2, Duration::ZERO, DAY)] {
        (2..=3).for_each(|node| cluster.set_clock_ahead(node, others));
        (1..=3).for_each(|node| await_agreed_time(&cluster.client(node), others));
        cluster.stop(1);
        cluster.partition(&[1]);
        cluster.start(1).unwrap();
        cluster.set_clock_ahead(1, own);
        let (client, id) = (cluster.client(1), id_ahead(others));
        let early = add(&client.with_timeout(Duration::from_millis(200)), id, 1);
        let has_timed_out = matches!(early, Err(Error::Failed(Failure::Unavailable(_))));
        assert!(has_timed_out || early == Err(Failure::Uncertain.into()), "{early:?}");
        let waiting = client.with_timeout(TIMEOUT).write_with_id(id, "a", Command::Add(1));
        cluster.heal();
        assert_eq!(waiting.wait(), Ok(Reply::Number(count)));
    }
}
