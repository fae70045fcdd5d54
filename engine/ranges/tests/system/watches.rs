//! Requests that wait for a key to change.

use std::thread;
use std::time::Duration;

use futures_lite::future;
use ranges::kv::{Command, Get};
use ranges::{Error, Failure};
use test_support::settings::scaled;

use crate::transactions::{number, put, start};

#[test]
fn watchers_end_with_the_last_reply_through_splits_and_a_failover() {
    let (_dir, mut cluster) = start(3);
    let leader = cluster.admin(1).status().unwrap().ranges[1].leader.unwrap();
    let (client, last) = (cluster.client(leader % 3 + 1), 30);
    thread::scope(|scope| {
        for key in ["a", "z"].repeat(scaled(4)) {
            let mut watch = client.watch(key, Get);
            assert_eq!(watch.next().wait(), Ok(None));
            scope.spawn(move || {
                let mut seen = 0;
                while seen < last {
                    let next = number(watch.next().wait().unwrap());
                    assert!(next > seen, "{next} after {seen}");
                    seen = next;
                }
            });
        }
        for value in 1..=last {
            match value {
                10 => cluster.split_at("p").unwrap(),
                20 => cluster.kill(leader),
                _ => {}
            }
            client.write_many([("a", put(value)), ("z", put(value))]).wait().unwrap();
        }
    });
}

#[test]
fn a_watch_skips_equal_replies_and_survives_a_dropped_call() {
    let (_dir, mut cluster) = start(1);
    let client = cluster.client(1);
    client.write("a", put(1)).wait().unwrap();
    let mut watch = client.with_timeout(Duration::from_secs(20)).watch("a", Get);
    assert_eq!(watch.next().wait().map(number), Ok(1));
    let mut next = watch.next();
    for key in ["a", "b", "a"] {
        assert_eq!(future::block_on(future::poll_once(&mut next)), None);
        client.write(key, put(1)).wait().unwrap();
    }
    drop(next);
    client.put_expiring("a", "1", Duration::from_millis(20)).wait().unwrap();
    assert_eq!(watch.next().wait(), Ok(None));

    let too_long = client.watch([0; 5000], Get).next().wait();
    assert!(matches!(too_long, Err(Error::Failed(Failure::TooLarge(_)))));
    thread::scope(|scope| {
        let waiting = scope.spawn(|| watch.next().wait());
        cluster.stop(1);
        assert_eq!(waiting.join().unwrap(), Err(Failure::Stopped.into()));
    });
}

#[test]
fn waiting_commands_each_get_their_turn_or_their_last_rejection() {
    let (_dir, cluster) = start(3);
    let step = |from: u64| {
        let [expected, new] = [from, from + 1].map(|it| Some(it.to_string().into()));
        Command::CompareAndSet { expected, new }
    };
    let wait = |from, limit| cluster.client(from % 3 + 1).write_when_ready("z", step(from), limit);
    let count = scaled(20);
    let waiters = Vec::from_iter((0..count).rev().map(|from| wait(from, Duration::MAX)));
    for limit_ms in [0, 50] {
        let late = wait(0, Duration::from_millis(limit_ms)).wait();
        assert!(matches!(late, Err(Error::Rejected { .. })), "{late:?}");
    }
    cluster.split_at("p").unwrap();
    cluster.client(1).write("z", put(0)).wait().unwrap();
    waiters.into_iter().for_each(|waiter| drop(waiter.wait().unwrap()));
    assert_eq!(cluster.client(1).get("z").wait().map(number), Ok(count));
}

#[test]
fn a_dropped_command_is_not_repeated() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let take = || Command::CompareAndSet { expected: Some("1".into()), new: None };
    let rejections = || client.write_when_ready("a", take(), Duration::from_millis(20)).wait();
    for _ in 0..5 {
        let dropped = client.write_when_ready("a", take(), Duration::MAX);
        // A router serves its requests in order, so the first one is waiting after these.
        (0..3).for_each(|_| drop(rejections().unwrap_err()));
        drop(dropped);
        client.write("a", put(1)).wait().unwrap();
        client.write("b", put(1)).wait().unwrap();
        assert_eq!(client.write("a", take()).wait(), Ok(None));
    }
}
