//! The Sentinel clients of redis-py and ioredis, and a comparison with Redis Sentinel.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use test_support::ports::addresses;
use test_support::process::Process;
use test_support::resp::{Redis, Reply, Value, ask, connect};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::sentinel::{MASTER_ADDR, Nodes, next_event, subscribe_to_all, words};
use crate::support::tools;

/// Runs a client that kills the node that it has been given, and must then write again.
fn survives_with_sentinel(mut client: Command) {
    let mut cluster = Cluster::prepare_small("failover").with_standalone().started();
    let sentinel = |words: &[&str]| ask(cluster.standalone_addr(1), words).unwrap();
    wait_for("it knows the others", || {
        sentinel(&["SENTINEL", "SENTINELS", "mymaster"]).list().len() == 2
    });
    assert_eq!(sentinel(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other"]), Reply::Nil);
    client.args(cluster.layout.standalone.iter().map(|addr| addr.port().to_string()));
    tools::try_run(&mut client, "").unwrap();
    assert_eq!((1..=3).filter(|node| cluster.process(*node).is_running()).count(), 2);
}

#[test]
fn redis_py_with_sentinel_survives_the_loss_of_its_node() {
    let Some(client) = tools::redis_py("libraries/sentinel/client.py") else { return };
    survives_with_sentinel(client);
}

#[test]
fn ioredis_with_sentinel_survives_the_loss_of_its_node() {
    let Some(client) = tools::ioredis("libraries/sentinel/client.js") else { return };
    survives_with_sentinel(client);
}

#[test]
fn ioredis_reads_from_a_replica_and_survives_its_loss() {
    let Some(mut client) = tools::ioredis("libraries/sentinel/client.js") else { return };
    client.env("ROLE", "slave");
    survives_with_sentinel(client);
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
