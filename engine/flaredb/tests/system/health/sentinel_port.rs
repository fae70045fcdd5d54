//! The Sentinel port and the replica port, with Redis Sentinel as the control.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use test_support::ports::addresses;
use test_support::process::Process;
use test_support::resp::{Connection, Redis, Value, ask, connect};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::tools;

const MASTER_ADDR: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

/// Three nodes with all ports.
struct Nodes {
    cluster: Cluster,
    sentinels: Vec<SocketAddr>,
    replicas: Vec<SocketAddr>,
}

impl Nodes {
    fn start(name: &str) -> Self {
        let mut cluster = Cluster::prepare_small(name).with_standalone();
        let (sentinels, replicas) = (addresses(3), addresses(3));
        let settings = |(sentinel, replica)| {
            format!("sentinel = '{sentinel}'\nsentinel_replica = '{replica}'\n")
        };
        cluster.layout.settings = sentinels.iter().zip(&replicas).map(settings).collect();
        cluster.start_all();
        Self { cluster, sentinels, replicas }
    }

    /// Waits until these nodes have elected one of themselves, list the others as healthy replicas,
    /// and name the master on both of their ports. Returns that node.
    fn wait_for_master(&self, nodes: &[usize]) -> usize {
        let names = |node: usize, master: usize| {
            let expected = words(self.cluster.standalone_addr(master));
            let mut sentinel = connect(self.sentinels[node - 1]);
            let replicas = sentinel.run("SENTINEL REPLICAS mymaster").flattened();
            let description = sentinel.run("SENTINEL MASTER mymaster").flattened();
            sentinel.run(MASTER_ADDR).flattened() == expected
                && connect(self.cluster.standalone_addr(node)).run(MASTER_ADDR).flattened()
                    == expected
                && !description.contains("config-epoch 0")
                && replicas.matches("flags slave ").count() == nodes.len() - 1
        };
        wait_for("the nodes name one master", || {
            nodes.iter().copied().find(|master| nodes.iter().all(|node| names(*node, *master)))
        })
    }
}

fn words(addr: SocketAddr) -> String {
    format!("{} {}", addr.ip(), addr.port())
}

fn subscribe_to_all(addr: SocketAddr) -> Connection {
    let mut subscriber = connect(addr);
    subscriber.run_ok("PSUBSCRIBE *");
    subscriber
}

/// Returns the text of the next event on a channel. No message of an application may precede it.
fn next_event(subscriber: &mut Connection, channel: &str) -> String {
    loop {
        let event = subscriber.receive().unwrap().texts();
        assert_ne!(event[2], "news");
        if event[2] == channel {
            return event[3].clone();
        }
    }
}

#[test]
fn all_nodes_name_one_master_and_replace_it_only_when_it_is_lost() {
    let mut nodes = Nodes::start("sentinel-port");
    let old = nodes.wait_for_master(&[1, 2, 3]);
    let others = Vec::from_iter((1..=3).filter(|node| *node != old));
    let mut subscribers =
        Vec::from_iter(others.iter().map(|node| subscribe_to_all(nodes.sentinels[node - 1])));
    let mut master = connect(nodes.cluster.standalone_addr(old));
    master.retry(&["SET", "a", "1"]);
    master.run_ok("PUBLISH news first");
    let mut replica = connect(nodes.replicas[others[0] - 1]);
    assert_eq!(replica.retry(&["GET", "a"]).text(), "1");
    for write in ["SET a 2", "FLUSHALL", "FLARE.ONCE 1 1 SET a 2", "EVAL redis.call('DEL','a') 1 a"]
    {
        assert!(replica.run(write).contains_error(), "{write}");
    }
    assert!(replica.pipeline(&["MULTI", "DEL a", "EXEC"])[2].contains_error());
    assert_eq!(replica.run("EVAL return(redis.call('GET','a')) 1 a").text(), "1");

    nodes.cluster.kill(old);
    let new = nodes.wait_for_master(&others);
    let [from, to] = [old, new].map(|node| words(nodes.cluster.standalone_addr(node)));
    for subscriber in &mut subscribers {
        // The end of a tie in the first election may still be announced.
        let mut switches = std::iter::repeat_with(|| next_event(subscriber, "+switch-master"));
        let switch = switches.find(|text| !text.ends_with(&from));
        assert_eq!(switch, Some(format!("mymaster {from} {to}")));
    }
    let other = others.iter().find(|node| **node != new).unwrap();
    let role = |addr| connect(addr).run("ROLE").flattened();
    assert_eq!(role(nodes.replicas[other - 1]), format!("slave {to} connected 0"));
    let replica_words = words(nodes.replicas[other - 1]);
    assert_eq!(role(nodes.cluster.standalone_addr(new)), format!("master 0 {replica_words} 0"));

    nodes.cluster.start_node(old);
    wait_for("the node listens", || ask(nodes.sentinels[old - 1], &["PING"]).is_ok());
    assert_eq!(nodes.wait_for_master(&[1, 2, 3]), new);
}

/// Returns a text with each number, address and run ID replaced.
fn text_shape(text: &str) -> String {
    let is_variable =
        |word: &str| word.len() == 40 || word.starts_with(|c: char| c.is_ascii_digit());
    let words = text.split([' ', ',', '=']).map(|word| if is_variable(word) { "N" } else { word });
    Vec::from_iter(words).join(" ")
}

/// Returns the types of a reply, with the words and the names of fields in their order.
fn shape(value: &Value) -> String {
    let kind = char::from(value.kind());
    match value {
        Value::Aggregate(_, items) => {
            format!("{kind}[{}]", Vec::from_iter(items.iter().map(shape)).join(", "))
        }
        Value::Scalar(_, bytes) => {
            let text = String::from_utf8_lossy(bytes);
            let fields = text.lines().map(|line| match line.split_once(':') {
                Some((field, value)) if text.contains("# ") => {
                    format!("{field}:{}", text_shape(value))
                }
                _ => text_shape(line),
            });
            format!("{kind}{}", Vec::from_iter(fields).join("\n"))
        }
    }
}

fn assert_same_shapes(ours: SocketAddr, theirs: SocketAddr, commands: &[&str]) {
    for hello in ["HELLO 2", "HELLO 3"] {
        let mut connections = [ours, theirs].map(connect);
        for command in [hello].iter().chain(commands) {
            let [ours, theirs] = connections.each_mut().map(|it| shape(&it.run_exact(command)));
            assert_eq!(ours, theirs, "{command} after {hello}");
        }
    }
}

#[test]
fn every_reply_and_event_has_the_shape_of_redis_sentinels() {
    let Some(program) = tools::find("redis-server") else { return };
    let mut master = Redis::start_program(&program, "--repl-diskless-sync-delay 0");
    let follow = format!("--replicaof {}", words(master.address()));
    let replicas = [(); 2].map(|()| Redis::start_program(&program, &follow));
    master.wait_for_reply("INFO replication", "connected_slaves:2");
    let (dir, sentinels) = (temp_dir(), addresses(3));
    let _processes = Vec::from_iter(sentinels.iter().map(|addr| {
        let path = dir.path().join(format!("{}.conf", addr.port()));
        let config = format!(
            "bind 127.0.0.1\nport {}\nsentinel monitor mymaster {} 2\n\
             sentinel down-after-milliseconds mymaster 3000\n\
             sentinel failover-timeout mymaster 3000\n",
            addr.port(),
            words(master.address())
        );
        fs::write(&path, config).unwrap();
        let mut command = Command::new(&program);
        command.arg(&path).arg("--sentinel").current_dir(&dir);
        Process::spawn(command, &path.with_extension("log"))
    }));
    let mut nodes = Nodes::start("sentinel-shapes");
    let node = nodes.wait_for_master(&[1, 2, 3]);
    let other = node % 3;
    wait_for("Redis has settled", || {
        let mut sentinel = connect(sentinels[0]);
        let listed = sentinel.run("SENTINEL REPLICAS mymaster").flattened();
        let online = master.run("INFO replication").text().matches("state=online").count();
        sentinel.run("SENTINEL SENTINELS mymaster").flattened().matches("flags sentinel ").count()
            == 2
            && listed.matches("master-link-status ok").count() == 2
            && online == 2
    });

    let of_sentinel = [
        "PING",
        "ROLE",
        "INFO sentinel",
        "INFO replication",
        "SENTINEL MASTERS",
        "SENTINEL MASTER mymaster",
        "SENTINEL MASTER other",
        "SENTINEL MASTER",
        "SENTINEL REPLICAS mymaster",
        "SENTINEL SLAVES mymaster",
        "SENTINEL REPLICAS other",
        "SENTINEL SENTINELS mymaster",
        MASTER_ADDR,
        "SENTINEL GET-MASTER-ADDR-BY-NAME other",
        "SENTINEL MYID",
        "SENTINEL CKQUORUM mymaster",
        "SENTINEL UNKNOWN",
        "CLIENT SETNAME name",
        "GET a",
        "SELECT 0",
        "ECHO a",
        "MULTI",
        "CLUSTER INFO",
        "CONFIG GET port",
        "SUBSCRIBE +switch-master",
    ];
    assert_same_shapes(nodes.sentinels[other], sentinels[0], &of_sentinel);
    let of_master = ["ROLE", "INFO replication"];
    assert_same_shapes(nodes.cluster.standalone_addr(node), master.address(), &of_master);
    let of_replica = ["ROLE", "INFO replication", "GET a", "SET a 1", "CONFIG GET slave-read-only"];
    assert_same_shapes(nodes.replicas[other], replicas[0].address(), &of_replica);
    for addr in [nodes.sentinels[other], sentinels[0]] {
        assert!(connect(addr).run("INFO").text().contains("\r\nredis_mode:sentinel\r\n"));
    }

    let subscribers = [nodes.sentinels[other], sentinels[0]].map(subscribe_to_all);
    nodes.cluster.kill(node);
    master.kill();
    let [ours, theirs] = subscribers.map(|mut subscriber| {
        ["+new-epoch", "+switch-master", "+slave"]
            .map(|channel| text_shape(&next_event(&mut subscriber, channel)))
    });
    assert_eq!(ours, theirs);
}
