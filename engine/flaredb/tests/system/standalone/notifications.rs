//! Keyspace notifications and MONITOR.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;

use test_support::resp::{Connection, Reply, connect, text};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::client::StandaloneClient;
use crate::support::cluster::Cluster;

const CLIENTS: usize = 8;

fn subscribe(addr: SocketAddr) -> Connection {
    let mut connection = connect(addr);
    connection.run("PSUBSCRIBE __keyevent@1__:*");
    connection
}

/// Writes keys that soon expire, and checks that each subscriber gets each event exactly once.
fn write_and_check(nodes: &[SocketAddr], subscribers: &mut [Connection], meanwhile: impl FnOnce()) {
    let count = scaled(50);
    let key = |me: usize, n: usize| format!("key:{me}:{n}");
    thread::scope(|scope| {
        for me in 0..CLIENTS {
            let sets = (0..count).map(move |n| format!("SET {} v PX 300", key(me, n)));
            let lines = Vec::from_iter(["SELECT 1".to_owned()].into_iter().chain(sets));
            scope.spawn(move || {
                let mut connection = connect(nodes[me % 3]);
                lines.iter().for_each(|line| assert_eq!(connection.run(line), text("OK")));
            });
        }
        meanwhile();
    });
    let keys = (0..CLIENTS).flat_map(|me| (0..count).map(move |n| key(me, n)));
    let events = |key: String| ["set", "expired"].map(|it| format!("__keyevent@1__:{it} {key}"));
    let expected = BTreeSet::from_iter(keys.flat_map(events));
    for subscriber in subscribers {
        let mut missing = expected.clone();
        while !missing.is_empty() {
            let message =
                subscriber.receive().unwrap_or_else(|_| panic!("lost: {:?}", missing.first()));
            let event = format!("{} {}", message.list()[2].text(), message.list()[3].text());
            assert!(missing.remove(&event), "sent twice: {event}");
        }
    }
}

#[test]
fn each_event_reaches_every_node_once_through_a_split_and_a_restart() {
    let mut cluster = Cluster::start_standalone("notifications");
    let nodes = cluster.layout.standalone.clone();
    let has_parameter = |node: usize| {
        let reply = StandaloneClient::new(&nodes, node, &["TRYAGAIN"])
            .retry(&["CONFIG GET notify-keyspace-events".into()]);
        reply[0].list()[1] == text("$xE")
    };
    assert_eq!(connect(nodes[0]).run("CONFIG SET notify-keyspace-events Ex$"), text("OK"));
    assert!((0..3).all(has_parameter));
    let mut subscribers = Vec::from_iter(nodes.iter().copied().map(subscribe));
    write_and_check(&nodes, &mut subscribers, || _ = cluster.admin(1, "group split 2").unwrap());

    // The replay of its log must not repeat an event.
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_until_ready();
    wait_for("the restarted node has the parameter", || has_parameter(0));
    cluster.wait_until_each_node_leads();
    subscribers[0] = subscribe(nodes[0]);
    write_and_check(&nodes, &mut subscribers, || ());

    let (mut monitor, mut client) = (connect(nodes[1]), connect(nodes[1]));
    assert_eq!(monitor.run("MONITOR"), text("OK"));
    for line in ["SELECT 2", "CONFIG GET port", "AUTH ann secret", "SET \"k\" \x01"] {
        client.run(line);
    }
    for expected in [r#""SELECT" "2""#, r#""AUTH" "(redacted)" "(redacted)""#, r#""\"k\"" "\x01""#]
    {
        let Reply::Text(line) = monitor.receive().unwrap() else { panic!("not a status") };
        assert!(line.contains(" [2 127.") && line.ends_with(expected), "{line}");
    }

    let add_user = ["ACL", "SETUSER", "ann", "on", ">secret", "+get", "~own"];
    assert_eq!(client.retry(&add_user), text("OK"));
    for line in ["AUTH ann secret", "SET own 1", "GET other", "GET own"] {
        client.run(line);
    }
    for expected in [r#""AUTH" "(redacted)" "(redacted)""#, r#""GET" "own""#] {
        let line = monitor.receive().unwrap();
        assert!(line.text().ends_with(expected), "a refused command is shown: {line:?}");
    }
}
