//! The log's time, timers and messages.

use std::time::{Duration, SystemTime};

use ranges::kv::KeyValue;
use ranges::{
    Bytes, Client, Config, Error, Failure, Node, RangeStatus, Rows, Service, TestCluster,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::wait_for;

use self::Command::{
    Append, Cancel, Echo, Later, Now, Pad, Panic, Reject, Send, SendGarbage, SendQuery, Undecodable,
};

const HOUR: Duration = Duration::from_secs(3600);

/// A key has a list of numbers.
struct Lists;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Append(u64),
    Later(String, Duration, Box<Command>),
    Cancel(String),
    Send(String, Box<Command>),
    SendGarbage(String),
    SendQuery,
    Undecodable(#[serde(skip_deserializing)] u8, u8),
    /// Counts its runs, and sends itself to its key twice.
    Echo,
    Pad(Bytes),
    Now,
    Reject,
    Panic,
}

/// The list, and the time if it was asked for.
type Reply = (Vec<u64>, Option<SystemTime>);

impl Service for Lists {
    type Command = Command;
    type Query = bool;
    type Reply = Reply;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<Reply, ()> {
        let (mut list, time) = self.read(key, command == Now, rows)?;
        match command {
            Append(number) => list.push(number),
            Later(name, delay, command) => rows.schedule(name, rows.now() + delay, &*command),
            Cancel(name) => rows.cancel(name),
            Send(target, command) => rows.send(target, &*command),
            SendGarbage(target) => rows.send(target, &Undecodable(1, 2)),
            SendQuery => rows.send(key, &true),
            Echo => {
                list = vec![list.first().unwrap_or(&0) + 1];
                (0..2).for_each(|_| rows.send(key, &Echo));
            }
            Pad(_) | Now | Undecodable(..) => {}
            Reject => return Err(()),
            Panic => panic!("on purpose"),
        }
        rows.store("", &list);
        Ok((list, time))
    }

    fn read(&self, _: &[u8], wants_time: bool, rows: &Rows<'_>) -> Result<Reply, ()> {
        Ok((rows.load("").unwrap_or_default(), wants_time.then(|| rows.now())))
    }

    fn is_quick(_: &bool) -> bool {
        true
    }
}

fn later(name: &str, hours: u32, command: Command) -> Command {
    Later(name.into(), hours * HOUR, command.into())
}

fn send(target: &str, command: Command) -> Command {
    Send(target.into(), command.into())
}

fn start(nodes: u64) -> (TempDir, TestCluster<Lists>) {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), nodes, Lists).unwrap();
    cluster.split_at("m").unwrap();
    (dir, cluster)
}

fn list(client: &Client<Lists>, key: &str) -> Vec<u64> {
    client.read(key, false).wait().unwrap().0
}

fn total(cluster: &TestCluster<Lists>, of: fn(&RangeStatus) -> u64) -> u64 {
    cluster.admin(1).status().unwrap().ranges.iter().map(of).sum()
}

#[test]
fn timers_fire_once_in_order_through_a_split_a_restart_and_a_restore() {
    let (dir, mut cluster) = start(3);
    let client = cluster.client(1);
    let commands = [
        ("a", later("x", 3, Append(3))),
        ("a", later("y", 1, Append(0))),
        ("a", later("y", 2, Append(2))),
        ("a", later("z", 1, Append(1))),
        ("b", later("x", 1, Append(1))),
        ("c", later("x", 1, Append(1))),
        ("z", later("x", 9, send("a", Append(9)))),
    ];
    client.write_many(commands).wait().unwrap();
    client.write_many([("a", later("x", 0, Panic)), ("z", Reject)]).wait().unwrap_err();
    client.write("b", Cancel("x".into())).wait().unwrap();
    client.delete_keys("c".."d").wait().unwrap();
    assert_eq!(total(&cluster, |range| range.timers), 4);
    cluster.split_at("a").unwrap();
    cluster.kill(2);
    cluster.advance_time(HOUR / 2).unwrap();
    assert!(list(&client, "a").is_empty());
    cluster.start(2).unwrap();
    cluster.advance_time(3 * HOUR).unwrap();
    assert_eq!(["a", "b", "c"].map(|key| list(&client, key)), [vec![1, 2, 3], vec![], vec![]]);

    cluster.admin(1).backup(dir.path().join("backup"), drop).unwrap();
    let time = client.write("a", Now).wait().unwrap().1.unwrap();
    let restored = TestCluster::new(dir.path().join("new"), 1, Lists).unwrap();
    restored.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    assert!(restored.client(1).write("a", Now).wait().unwrap().1.unwrap() > time - HOUR);
    restored.advance_time(10 * HOUR).unwrap();
    assert_eq!(list(&restored.client(1), "a"), [1, 2, 3, 9]);
    assert_eq!(total(&restored, |it| it.timers + it.messages + it.failed_commands), 0);
}

#[test]
fn the_time_never_falls_and_ignores_one_wrong_clock() {
    let (_dir, cluster) = start(3);
    cluster.client(1).write("a", later("x", 1, Append(1))).wait().unwrap();
    let mut latest = SystemTime::now() - HOUR;
    let node = cluster.admin(1).status().unwrap().ranges[0].leader.unwrap();
    for ahead in [24 * HOUR, Duration::ZERO, Duration::from_secs(4), Duration::ZERO] {
        cluster.set_clock_ahead(node, ahead);
        for client in [node, node % 3 + 1].map(|node| cluster.client(node)) {
            let closure = client.transact(async |tx| {
                tx.write("z", Now);
                tx.read("a", true).await
            });
            let replies = [
                client.write("a", Now).wait().unwrap(),
                closure.wait().unwrap(),
                client.read("a", true).wait().unwrap(),
                client.scan_all(.., true).into_iter().next().unwrap().unwrap().1,
            ];
            for (list, time) in replies {
                let time = time.unwrap();
                assert!(list.is_empty() && (latest..SystemTime::now() + HOUR).contains(&time));
                latest = time;
            }
        }
    }
}

#[test]
fn a_time_that_wrong_clocks_have_moved_gets_a_warning_and_a_repair_also_after_a_restore() {
    let (dir, cluster) = start(1);
    let now = |client: &Client<Lists>, key| client.write(key, Now).wait().unwrap().1.unwrap();
    let client = cluster.client(1);
    client.write("a", later("kept", 12, Append(1))).wait().unwrap();
    assert_eq!(cluster.admin(1).repair_time().unwrap(), 0);
    cluster.set_clock_ahead(1, 10 * HOUR);
    wait_for("the time jumps", || now(&client, "a") > SystemTime::now() + HOUR);
    cluster.set_clock_ahead(1, Duration::ZERO);
    let has_warning = |cluster: &TestCluster<Lists>| {
        cluster.admin(1).status().unwrap().to_string().contains("`Admin::repair_time`")
    };
    wait_for("a warning", || has_warning(&cluster));

    cluster.admin(1).backup(dir.path().join("backup"), drop).unwrap();
    let mut config = Config::new(1, dir.path().join("single"), [(1, ([127, 0, 0, 1], 0).into())]);
    config.cores = 1;
    let node = Node::start(config, Lists).unwrap();
    node.admin().restore(dir.path().join("backup"), drop).unwrap();
    wait_for("the metric has the error", || {
        let page = node.prometheus("node");
        let value = page.lines().find_map(|it| it.strip_prefix("node_log_time_ahead_seconds "));
        value.unwrap().parse::<u64>().unwrap() > 9 * HOUR.as_secs()
    });
    node.shutdown();

    let mut restored = TestCluster::new(dir.path().join("new"), 3, Lists).unwrap();
    restored.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    wait_for("a warning after the restore", || has_warning(&restored));
    restored.stop(3);
    restored.admin(1).with_timeout(Duration::from_secs(1)).repair_time().unwrap_err();
    restored.start(3).unwrap();

    for cluster in [cluster, restored] {
        assert_eq!(cluster.admin(1).repair_time().unwrap(), 1);
        let (client, delay) = (cluster.client(1), Duration::from_millis(10));
        client.write("a", Later("new".into(), delay, Append(2).into())).wait().unwrap();
        wait_for("only the new timer fires", || list(&client, "a") == [2]);
        wait_for("the warning ends", || !has_warning(&cluster));
        assert!(cluster.admin(1).check().unwrap().iter().all(|range| range.is_ok()));
    }
}

#[test]
fn a_command_that_fails_is_kept_and_blocks_no_other() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    let error = client.write("a", SendQuery).wait().unwrap_err();
    assert!(error.to_string().contains("needs a `Service::Command`, and has a `bool`"), "{error}");
    let sends = [Append(1), Reject, Panic, Append(2)].map(|command| send("z", command));
    let others = [SendGarbage("z".into()), send("z", Append(3)), later("x", 0, Reject)];
    client.write_many(sends.into_iter().chain(others).map(|it| ("a", it))).wait().unwrap();
    cluster.advance_time(Duration::ZERO).unwrap();
    assert_eq!(list(&client, "z"), [1, 2, 3]);
    let status = cluster.admin(1).status().unwrap().to_string();
    assert!(status.contains("3 failed commands") && status.contains("`Client::failed_commands`"));

    let failed = client.failed_commands(..).wait().unwrap();
    let [timer, rejected, panicked, garbage] = &failed[..] else { panic!("{failed:?}") };
    assert_eq!((timer.key(), timer.timer(), timer.sender()), (&b"a"[..], Some(&b"x"[..]), None));
    assert_eq!((rejected.key(), rejected.sender()), (&b"z"[..], Some(&b"a"[..])));
    assert_eq!((rejected.command(), rejected.error()), (Ok(Reject), Error::rejected(())));
    assert!(matches!(panicked.error(), Error::Failed(Failure::Panicked(_))));
    assert!(matches!(garbage.error(), Error::Failed(Failure::Malformed(_))));
    assert!(garbage.command().is_err() && garbage.time() >= rejected.time());
    failed.iter().chain(&failed).for_each(|failed| client.discard(failed).wait().unwrap());
    assert!(client.failed_commands(..).wait().unwrap().is_empty());
}

#[test]
fn a_target_that_is_down_causes_back_pressure_and_then_gets_each_message_once() {
    let dir = temp_dir();
    let adjust = |config: &mut Config| (config.replicas, config.retention_ms) = (1, 30_000);
    let mut cluster = TestCluster::with_config(dir.path(), 3, Lists, adjust).unwrap();
    ["h", "p"].into_iter().for_each(|key| cluster.split_at(key).unwrap());
    let ranges = wait_for("each node has a range", || {
        let status = cluster.admin(1).status().unwrap();
        let is_even = status.nodes.iter().all(|node| node.ranges == 1) && status.changes.is_empty();
        is_even.then_some(status.ranges)
    });
    // The first node also has the autopilot's group.
    let [sender, target] = [1, 3].map(|node| {
        let range = ranges.iter().find(|range| range.voters == [node]).unwrap();
        format!("{}/key", range.start.as_ref().unwrap().escape_ascii())
    });
    let client = cluster.client(1);
    client.write(&sender, send(&target, Append(0))).wait().unwrap();
    cluster.kill(3);

    let pad = send(&target, Pad(vec![0; 1 << 20].into()));
    let mut sent = 1;
    let error = loop {
        match client
            .write_many([(&sender, send(&target, Append(sent))), (&sender, pad.clone())])
            .wait()
        {
            Ok(_) => sent += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Failed(Failure::Backlog(_))) && sent == 17, "{sent}: {error}");
    assert!(error.to_string().contains(&target), "{error}");
    client.write(&sender, later("x", 0, send(&target, Append(sent)))).wait().unwrap();
    let near = format!("{sender}2");
    client.write(&sender, send(&near, Append(7))).wait().unwrap();
    wait_for("other targets get their messages", || list(&client, &near) == [7]);
    // With a `TEST_SCALE` of 40, the outage outlasts the retention.
    wait_for("the messages are overdue", || total(&cluster, |it| it.overdue_ms) > scaled(1000));

    cluster.start(3).unwrap();
    cluster.advance_time(Duration::ZERO).unwrap();
    assert!(list(&client, &target).into_iter().eq(0..=sent));
}

#[test]
fn many_due_timers_and_an_endless_echo_leave_other_keys_serving() {
    let dir = temp_dir();
    // These make the agendas small.
    let adjust = |config: &mut Config| config.placement.split_bytes = 1 << 20;
    let cluster = TestCluster::with_config(dir.path(), 1, Lists, adjust).unwrap();
    let (client, count) = (cluster.client(1), scaled(2000));
    for batch in 0..count / 500 {
        let timer = |it| (format!("s/{it}"), later("x", 1, send("hot", Append(it))));
        client.write_many((batch * 500..(batch + 1) * 500).map(timer)).wait().unwrap();
    }
    cluster.advance_time(HOUR).unwrap();
    let mut received = list(&client, "hot");
    received.sort_unstable();
    assert!(received.into_iter().eq(0..count));

    client.write("echo", Echo).wait().unwrap();
    wait_for("the echo grows", || list(&client, "echo")[0] > 2000);
    client.write("a", later("x", 0, send("b", Append(1)))).wait().unwrap();
    wait_for("another key's timer and message arrive", || list(&client, "b") == [1]);
}

#[test]
fn deleted_timers_are_not_overdue() {
    let (_dir, cluster) = start(1);
    let client = cluster.client(1);
    client.write("a", later("x", 1, Append(1))).wait().unwrap();
    cluster.advance_time(Duration::ZERO).unwrap();
    client.delete_keys(..).wait().unwrap();
    cluster.advance_time(2 * HOUR).unwrap();
    // This takes several checks of the leader.
    client
        .write("z", Later("x".into(), Duration::from_millis(600), Append(1).into()))
        .wait()
        .unwrap();
    wait_for("a later timer fires", || list(&client, "z") == [1]);
    assert_eq!(cluster.admin(1).status().unwrap().ranges[0].overdue_ms, 0);
}

#[test]
fn a_value_expires_unless_it_is_written_again() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, KeyValue).unwrap();
    let client = cluster.client(1);
    let keys = ["expired", "extended", "kept", "mismatched", "unlimited"];
    keys.iter().for_each(|key| drop(client.put_expiring(key, "1", HOUR).wait().unwrap()));
    client.put_expiring("extended", "2", 3 * HOUR).wait().unwrap();
    client.put("kept", "2").wait().unwrap();
    client.compare_and_set("mismatched", None, None).wait().unwrap_err();
    client.put_expiring("unlimited", "2", Duration::MAX).wait().unwrap();
    for expected in [[false, true, true, false, true], [false, false, true, false, true]] {
        cluster.advance_time(2 * HOUR).unwrap();
        assert_eq!(keys.map(|key| client.get(key).wait().unwrap().is_some()), expected);
    }
}
