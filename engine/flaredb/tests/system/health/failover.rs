//! How plain clients and operators get along without one node: SIGTERM, HAProxy and the view of the
//! whole cluster.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;

use serde_json::Value;
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::resp::{Connection, Reply, ask, command, connect};
use test_support::wait::{TIMEOUT, wait_for};

use super::{Monitored, wait_for_text};
use crate::support::background::repeating;
use crate::support::cluster::Cluster;
use crate::support::tools;

fn prepare() -> Cluster {
    Cluster::prepare_small("failover").with_standalone()
}

/// Nodes 1 and 2 are in zone `a`.
fn start_five() -> Monitored {
    let mut cluster = prepare();
    (4..=5).for_each(|_| _ = cluster.prepare_joiner());
    (cluster.layout.founders, cluster.layout.groups) = (5, 10);
    cluster.layout.settings = "aabcd".chars().map(|zone| format!("zone = '{zone}'\n")).collect();
    let mut nodes = Monitored { cluster, http: addresses(5), environment: Vec::new() };
    (1..=5).for_each(|node| nodes.start_node(node));
    (1..=5).for_each(|node| nodes.wait_until_ready(node));
    nodes
}

/// Increments two keys until the connection closes, and returns the number of replies.
fn count_until_closed(addr: SocketAddr, client: usize) -> i64 {
    let mut connection = connect(addr);
    let (key, other) = (format!("count{client}"), format!("other{client}"));
    let script = "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])";
    let words: &[&str] = match client % 2 {
        0 => &["INCR", &key],
        _ => &["EVAL", script, "2", &key, &other],
    };
    let (depth, mut count) = (1 + client / 8 * 7, 0);
    loop {
        // If this fails, so does the next read.
        let _ = connection.send(&command(words).repeat(depth));
        for _ in 0..depth {
            let Ok(reply) = connection.receive() else { return count };
            count += 1;
            assert_eq!(reply, Reply::Integer(count));
        }
    }
}

#[test]
fn after_sigterm_each_command_is_served_or_not_taken() {
    let mut cluster = prepare();
    cluster.layout.cores = 2;
    cluster.start_all();
    let [stopping, other] = [1, 2].map(|node| cluster.standalone_addr(node));
    let stored =
        |client| ask(other, &["INCRBY", &format!("count{client}"), "0"]).unwrap().integer();
    let clients = (0..16).map(|client| thread::spawn(move || count_until_closed(stopping, client)));
    let clients = Vec::from_iter(clients);
    wait_for("all clients run", || (0..16).all(|client| stored(client) > 0));
    cluster.process(1).terminate();
    for (client, thread) in clients.into_iter().enumerate() {
        assert_eq!(thread.join().unwrap(), stored(client), "client {client}");
    }
}

#[test]
fn haproxy_keeps_three_of_five_nodes_although_a_group_has_no_quorum() {
    let Some(haproxy) = tools::find("haproxy") else { return };
    let (mut nodes, front) = (start_five(), addresses(1)[0]);
    let mut config =
        include_str!("../../../haproxy.example.cfg").replace("10.0.0.100:6379", &front.to_string());
    for node in 1..=5 {
        let (addr, port) = (nodes.cluster.standalone_addr(node), nodes.http[node - 1].port());
        let example = format!("10.0.0.{node}:6379 check port 9700");
        config = config.replace(&example, &format!("{addr} check port {port}"));
    }
    assert!(!config.contains("10.0.0."), "{config}");
    let directory = test_support::temp_dir();
    std::fs::write(directory.path().join("config"), config).unwrap();
    let mut command = Command::new(haproxy);
    command.args(["-db", "-f", "config"]).current_dir(&directory);
    let mut balancer = Process::spawn(command, &directory.path().join("log"));
    let state: Value = serde_json::from_str(&nodes.get(1, "/v1/state").1).unwrap();
    let mut groups = state["groups"].as_array().unwrap().iter();
    let spared = groups.find(|group| !group["voters"].as_array().unwrap().contains(&5.into()));
    let key = nodes.cluster.key_of(spared.unwrap()["id"].as_u64().unwrap());
    for node in [4, 5] {
        nodes.cluster.kill(node);
    }
    for node in [4, 5] {
        balancer.wait_for_output(&format!("node{node} is DOWN"));
    }
    wait_for("no node is ready", || (1..=3).all(|node| nodes.get(node, "/readyz").0 == 503));
    for node in 1..=3 {
        assert_eq!(nodes.get(node, "/servingz").0, 200);
        let mut client = connect(front);
        assert_eq!(client.call(&["INCR", &key]).unwrap().integer(), node as i64);
    }
    (2..=3).for_each(|node| nodes.cluster.kill(node));
    wait_for_text(&["reaches 1 of 5 nodes"], || nodes.get(1, "/servingz").1);
    let master = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
    assert_eq!(ask(nodes.cluster.standalone_addr(1), &master).unwrap(), Reply::Nil);
}

#[test]
fn one_node_shows_all_nodes_and_their_busiest_keys() {
    let mut nodes = start_five();
    // Without an HTTP port, only its peers can ask node 5.
    nodes.cluster.kill(5);
    nodes.cluster.start_node(5);
    let connect = || Connection::open(nodes.cluster.standalone_addr(5), TIMEOUT).ok();
    let mut client = wait_for("node 5 listens", connect);
    let status = || nodes.status(1).unwrap_or_default();
    repeating(
        || drop(client.call(&["GET", "popular"])),
        || {
            let parts = ["5 of 5 nodes", "loss of zone a", "busiest groups:", "keys:\n  popular: "];
            wait_for_text(&parts, status);
            let protect = ["ACL", "SETUSER", "default", ">secret"];
            assert_eq!(ask(nodes.cluster.client(1), &protect).unwrap().text(), "OK");
            assert!(!nodes.get(1, "/v1/cluster").1.contains("popular"));
        },
    );
}

#[test]
fn client_list_shows_unread_replies_and_an_open_transaction() {
    let cluster = prepare().started();
    let addr = cluster.standalone_addr(1);
    let [mut reader, mut writer] = [(); 2].map(|()| connect(addr));
    for words in
        [&["SET", "k", &"v".repeat(500_000)][..], &["WATCH", "k"], &["MULTI"], &["DEL", "k"]]
    {
        writer.call(words).unwrap();
    }
    reader.send(&command(&["GET", "k"]).repeat(50)).unwrap();
    let list = || ask(addr, &["CLIENT", "LIST"]).unwrap().text().to_owned();
    let laddr = format!(" laddr={addr} ");
    wait_for_text(&[&laddr, "flags=x", "multi=1 watch=1", "tot-cmds=4", "cmd=client|list"], list);
    let omem = |last: &str| {
        let text = list();
        let line = text.lines().find(|line| line.contains(&format!("events=rw cmd={last} ")))?;
        line.split_once(" omem=")?.1.split(' ').next()?.parse::<u64>().ok()
    };
    wait_for("the replies count", || omem("get") > Some(250_000));
    let mut subscriber = connect(addr);
    subscriber.call(&["SUBSCRIBE", "news"]).unwrap();
    (0..50).for_each(|_| drop(ask(addr, &["PUBLISH", "news", &"m".repeat(500_000)]).unwrap()));
    wait_for("the messages count", || omem("subscribe") > Some(10_000_000));
}
