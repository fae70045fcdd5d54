//! WATCH sees exactly the writes to its keys, across a split and the loss of leaders.

use test_support::resp::Reply;

use crate::support::cluster::Cluster;
use crate::support::transactions::client::{Client, Request, keys, ok};

#[test]
fn a_released_lock_aborts_its_watcher_after_a_split_and_restarts() {
    let mut cluster = Cluster::prepare("watch").with_groups(2).with_standalone().started();
    let (node, locks) = ([cluster.standalone_addr(1)], keys("lock", 24));
    let watchers = Vec::from_iter(locks.iter().map(|lock| {
        let mut watcher = Client::standalone(&node, 0);
        assert_eq!(watcher.retry(&Request::command(["WATCH", lock])), ok());
        watcher
    }));
    let mut other = Client::standalone(&node, 0);
    let mut take_every_third = |first: usize| {
        for lock in locks[first..].iter().step_by(3) {
            other.retry(&Request::command(["SET", lock, "1"]));
            other.retry(&Request::command(["DEL", lock]));
        }
    };
    take_every_third(0);
    cluster.admin(1, "group split 2").unwrap();
    (2..=3).for_each(|node| cluster.kill(node));
    (2..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    take_every_third(1);
    for (n, mut watcher) in watchers.into_iter().enumerate() {
        let reply = watcher.reply(&Request::multi([Request::command(["SET", "data", "1"])]));
        let expected = if n % 3 == 2 { Reply::List(vec![ok()]) } else { Reply::Nil };
        assert_eq!(reply, Some(expected), "{}", locks[n]);
    }
}
