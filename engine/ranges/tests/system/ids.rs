//! Request IDs and remote calls while a part of the cluster is down.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, UNIX_EPOCH};

use ranges::kv::{self, Get, KeyValue};
use ranges::remote::{ConnectOptions, ServeOptions, connect};
use ranges::{
    Admin, Bytes, Client, Config, Error, Failure, Node, RequestId, Rows, Service, TestCluster,
};
use serde::{Deserialize, Serialize};
use test_support::ports::port_with;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

/// A key counts its commands.
struct Senders;

#[derive(Serialize, Deserialize)]
enum Command {
    Count(Bytes),
    /// Also sends a message of this size to a key.
    Send(String, usize),
}

impl Service for Senders {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, ()> {
        if let Command::Send(target, bytes) = command {
            rows.send(target, &Command::Count(vec![0; bytes].into()));
        }
        let count = self.read(key, (), rows)? + 1;
        rows.store("", &count);
        Ok(count)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, ()> {
        Ok(rows.load("").unwrap_or(0))
    }
}

/// Waits until each of three nodes has the only replica of one range. Returns a key of each node.
fn spread_ranges(admin: &Admin, splits: [&str; 2]) -> [String; 3] {
    splits.into_iter().for_each(|key| admin.split_at(key).unwrap());
    let ranges = wait_for("each node has a range", || {
        let status = admin.status().unwrap();
        let is_even = status.nodes.iter().all(|node| node.ranges == 1) && status.changes.is_empty();
        is_even.then_some(status.ranges)
    });
    [1, 2, 3].map(|node| {
        let range = ranges.iter().find(|range| range.voters == [node]).unwrap();
        format!("{}/key", range.start.as_ref().unwrap().escape_ascii())
    })
}

fn is_backlog<T>(result: &Result<T, Error<()>>) -> bool {
    matches!(result, Err(Error::Failed(Failure::Backlog(_))))
}

#[test]
fn a_backlog_is_not_the_verdict_of_an_id() {
    let dir = temp_dir();
    let adjust = |config: &mut Config| config.replicas = 1;
    let mut cluster = TestCluster::with_config(dir.path(), 3, Senders, adjust).unwrap();
    let [first, second, target] = spread_ranges(&cluster.admin(1), ["h", "p"]);
    // The sender is locked, because the last key has the commit.
    let (sender, last) = (first.clone().min(second.clone()), first.max(second));
    let client = cluster.client(1).with_timeout(TIMEOUT);
    let (send, count) =
        (|bytes| Command::Send(target.clone(), bytes), || Command::Count(Bytes::new()));
    let write_two = |id| client.write_many_with_id(id, [(&sender, send(0)), (&last, count())]);
    let transact = |id, reads: bool| {
        let (sender, last, send) = (&sender, &last, &send);
        client.transact_with_id(id, async move |tx| {
            if reads {
                tx.read(last, ()).await?;
            }
            tx.write(sender, send(0));
            Ok(())
        })
    };
    let send_each_way = |ids: [RequestId; 4]| {
        [
            client.write_with_id(ids[0], &sender, send(0)).wait().map(drop),
            write_two(ids[1]).wait().map(drop),
            transact(ids[2], false).wait(),
            transact(ids[3], true).wait(),
        ]
    };
    // The ID of a closure names a key, which must not belong to the target's range.
    let unix_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let id = |number| RequestId::new(unix_ms, u128::from(sender.as_bytes()[0]) << 120 | number);
    let [early, late] = [[0, 1, 2, 3], [4, 5, 6, 7]].map(|numbers| numbers.map(id));
    let successes = [Ok(()), Ok(()), Ok(()), Ok(())];
    assert_eq!(send_each_way(early), successes);
    cluster.advance_time(Duration::ZERO).unwrap();
    cluster.kill(3);
    (0..16).for_each(|_| _ = client.write(&sender, send(1 << 20)).wait().unwrap());

    let refused = send_each_way(late);
    assert!(refused.iter().all(is_backlog), "{refused:?}");
    assert_eq!(send_each_way(early), successes, "a backlog hides no verdict");

    cluster.start(3).unwrap();
    cluster.advance_time(Duration::ZERO).unwrap();
    for _ in 0..2 {
        assert_eq!(send_each_way(late), successes);
    }
    assert_eq!(client.read_many([(&sender, ()), (&last, ())]).wait(), Ok(vec![24, 2]));
}

#[test]
fn a_remote_transaction_needs_only_the_ranges_of_its_keys() {
    let (dir, port) = (temp_dir(), port_with(&[1, 2, 100, 101, 102]));
    let address = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let peers = [1, 2, 3].map(|node| (node, address(port + 99 + node as u16)));
    let [first, _second, third] = [1, 2, 3].map(|node| {
        let mut config = Config::new(node, dir.path().join(node.to_string()), peers);
        (config.cores, config.replicas, config.placement.merge_bytes) = (1, 1, 0);
        let options = ServeOptions::new(address(port + node as u16 - 1));
        Node::builder(config, KeyValue).serve(options).start().unwrap()
    });
    // Each range has at least a fifth of all random keys.
    let [one, other, _] = spread_ranges(&first.admin(), ["@", "x"]);
    let client = connect::<KeyValue>(&address(port).to_string(), ConnectOptions::new());
    let client = client.wait().unwrap().with_timeout(TIMEOUT);
    third.shutdown();
    for round in 0..40 {
        let written = if round % 2 == 0 { &one } else { &other };
        let append = client.transact(async |tx| {
            let value = tx.read(&one, Get).await?.unwrap_or_default();
            tx.write(written, kv::Command::Put([&value[..], b"x"].concat().into()));
            Ok(value.len())
        });
        assert_eq!(append.wait(), Ok(usize::div_ceil(round, 2)));
    }
}

#[test]
fn a_node_that_has_not_joined_is_unavailable_and_then_serves() {
    let dir = temp_dir();
    let mut cluster = TestCluster::new(dir.path(), 1, KeyValue).unwrap();
    cluster.client(1).put("a", "1").wait().unwrap();
    cluster.start(2).unwrap();
    let calls = |client: &Client<KeyValue>| {
        [
            client.transact(async |tx| tx.read("a", Get).await).wait().map(drop),
            client.snapshot(TIMEOUT).wait().map(drop),
            client.watch("a", Get).next().wait().map(drop),
            client.write_when_ready("b", kv::Command::Delete, Duration::ZERO).wait().map(drop),
            client.delete_keys("b".."c").wait(),
            client.failed_commands(..).wait().map(drop),
        ]
    };
    // This call outlasts the node's first report to the home group, which fails after about 6 s.
    let patient = cluster.client(2).with_timeout(Duration::from_secs(10));
    let first = patient.snapshot(TIMEOUT).wait().map(drop);
    let later = calls(&cluster.client(2).with_timeout(Duration::from_millis(50)));
    for result in [first].into_iter().chain(later) {
        assert!(matches!(result, Err(Error::Failed(Failure::Unavailable(_)))), "{result:?}");
    }
    let address = cluster.address(2).unwrap();
    cluster.admin(1).add_node(2, address).unwrap();
    calls(&cluster.client(2).with_timeout(TIMEOUT)).into_iter().for_each(Result::unwrap);
}
