//! The memory limit holds for every write through every node, and is reported.

use test_support::resp::{Connection, connect};

use super::*;
use crate::support::node::{info_field, wait_until_up};

const SET_BOTH: &str = "redis.call('set', KEYS[1], 1) return redis.call('set', KEYS[2], 1)";

fn call(client: &mut Connection, words: &str) -> String {
    format!("{:?}", client.run(words))
}

/// Sends the commands at once, and returns their replies.
fn pipeline(client: &mut Connection, commands: &[&str]) -> Vec<String> {
    client.pipeline(commands).iter().map(|reply| format!("{reply:?}")).collect()
}

/// Waits until every node knows that exactly these nodes are full.
fn wait_for_full_nodes(nodes: &Monitored, count: usize, full: &str) {
    for node in 1..=count {
        wait_for("the full nodes are known", || {
            info_field(nodes.cluster.client(node), "maxmemory_full_nodes")
                .is_some_and(|nodes| nodes == full)
        });
    }
}

/// Three nodes with replicas, and node 4 without any.
fn with_empty_node(name: &str, environment: &[(&'static str, &'static str)]) -> Monitored {
    let mut nodes = Monitored::start(Cluster::prepare(name).with_standalone(), environment);
    let joiner = nodes.cluster.prepare_joiner();
    nodes.start_node(joiner);
    wait_until_up(nodes.cluster.client(4));
    nodes.cluster.admin(1, &nodes.cluster.add_command(4)).unwrap();
    wait_for("node 4 forwards", || {
        let words = ["MSET", &nodes.cluster.key_of(1), "1", &nodes.cluster.key_of(2), "1"];
        matches!(ask(nodes.cluster.standalone_addr(4), &words), Ok(Reply::Text(_)))
    });
    nodes
}

#[test]
fn a_node_without_replicas_cannot_exceed_the_limit_of_the_others() {
    let nodes = with_empty_node("memory-forwarded", &[("FLAREDB_MEMORY_BYTES_MAX", "1000000")]);
    let client = &mut connect(nodes.cluster.standalone_addr(4));
    let value = "v".repeat(50_000);
    let accepted = (0..100).filter(|n| !call(client, &format!("SET k{n} {value}")).contains("OOM"));
    let accepted = accepted.count();
    assert!((15..30).contains(&accepted), "{accepted} values of 50 kB were accepted");
    wait_for_full_nodes(&nodes, 4, "1 2 3");

    let writes = [
        "SET a 1",
        "MSET a 1 b 1",
        "INCR a",
        "HSET a f v",
        "LPUSH a v",
        "COPY k0 a",
        "SUNIONSTORE a b c",
        "FLARE.ONCE 9223372036854775807 1 1 SET a 1",
    ];
    for words in writes {
        assert!(call(client, words).contains("\"OOM "), "{words}");
    }
    for keys in [["{a}1", "{a}2"], ["a", "b"]] {
        let reply = client.call(&["EVAL", SET_BOTH, "2", keys[0], keys[1]]).unwrap();
        assert!(format!("{reply:?}").contains("OOM "), "{keys:?}: {reply:?}");
        let [first, second] = keys.map(|key| format!("SET {key} 1"));
        for second in [second, format!("EVAL return(1) 1 {}", keys[1])] {
            let replies = pipeline(client, &["MULTI", &first, &second, "EXEC"]);
            assert!(replies[3].contains("EXECABORT") && replies[3].contains("OOM"), "{replies:?}");
        }
    }
    // Commands that free memory work, also in one batch with refused ones.
    let replies = pipeline(client, &["SET a 1", "SET b 1", "SET c 1", "DEL k0", "DEL k1"]);
    assert!(replies[..3].iter().all(|reply| reply.contains("OOM")), "{replies:?}");
    assert_eq!(replies[3..], ["Integer(1)", "Integer(1)"]);
    assert_eq!(call(client, "EXISTS a b c {a}1 {a}2"), "Integer(0)");
    assert_eq!(call(client, "DEL k2 k3 k4 k5 k6 k7 k8 k9 k10 k11 k12 k13"), "Integer(12)");
    // Each leader learns separately that the replicas have room again.
    wait_for_full_nodes(&nodes, 4, "");
    assert!(call(client, "SET a 1").contains("OK"));

    // One full replica is enough, whichever node leads.
    assert_eq!(call(client, "RPUSH list 1"), "Integer(1)");
    nodes.cluster.configure(3, "maxmemory", 1);
    wait_for_full_nodes(&nodes, 4, "3");
    for group in 1..=6 {
        assert!(call(client, &format!("SET {} 2", nodes.cluster.key_of(group))).contains("OOM"));
    }
    assert!(call(client, "BLMOVE list other LEFT LEFT 0").contains("OOM"));
    assert!(call(client, "BLPOP list 0").contains("\"1\""));
    // A script without keys that declares writes depends on the node that runs it.
    let reply = ask(nodes.cluster.client(3), &["EVAL", "#!lua\nreturn 1", "0"]).unwrap();
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with("OOM ")), "{reply:?}");
}

#[test]
fn a_retry_gets_the_original_reply_when_memory_is_full() {
    let nodes = Monitored::start(Cluster::prepare("memory-once").with_standalone(), &[]);
    let client = &mut connect(nodes.cluster.standalone_addr(1));
    let session = client.call(&["FLARE.SESSION", "OPEN"]).unwrap().integer();
    assert!(call(client, "MSET a 0 b 0").contains("OK"));
    call(client, "RPUSH list x y");
    let run = |client: &mut Connection| {
        let once = |number: u64, words: &str| format!("FLARE.ONCE {session} {number} 1 {words}");
        let script = "EVAL return(redis.call('incr',KEYS[1])) 2 a b";
        let commands = [
            &once(1, "INCR a")[..],
            &once(2, "MSETNX c 1 d 1"),
            &once(3, "BLMOVE list other LEFT LEFT 0"),
            &once(4, script),
            "MULTI",
            "INCR a",
            "INCR b",
            &once(5, "EXEC"),
        ];
        pipeline(client, &commands)
    };
    let original = run(client);
    assert!(!original.concat().contains("Error"), "{original:?}");
    (1..=3).for_each(|node| nodes.cluster.configure(node, "maxmemory", 1));
    assert_eq!(run(client), original);

    // A refusal is not cached.
    let new = format!("FLARE.ONCE {session} 6 1 INCR a");
    assert!(call(client, &new).contains("OOM"));
    (1..=3).for_each(|node| nodes.cluster.configure(node, "maxmemory", 0));
    wait_for_text(&["Integer(4)"], || call(client, &new));
}

#[test]
fn the_memory_limit_is_reported_before_and_when_it_is_reached() {
    let mut nodes = Monitored::start(Cluster::prepare("memory-shown"), &[]);
    nodes.write(&["SET", "key", &"v".repeat(500_000)]);
    wait_for("node 2 has the value", || nodes.metric(2, "memory_bytes") > Some(500_000));
    let used = nodes.metric(2, "memory_bytes").unwrap();
    for (limit, state, text) in [
        (used + used / 20, "nearly_full", "memory above 90% of its limit"),
        (used - used / 20, "full", "memory limit reached"),
    ] {
        nodes.cluster.configure(2, "maxmemory", limit);
        let (line, json) = (format!("node 2: {text}"), format!("\"memory_state\":\"{state}\""));
        assert!(nodes.console(&["status"]).unwrap_err().contains(&line));
        assert!(nodes.cluster.admin(1, "check").unwrap().contains(&line));
        assert!(nodes.get(2, "/v1/state").1.contains(&json));
        assert_eq!(info_field(nodes.cluster.client(2), "maxmemory_state").unwrap(), state);
        assert_eq!(nodes.metric(2, "memory_limit_bytes"), Some(limit));
        assert_eq!(nodes.metric(2, "memory_full"), Some(u64::from(state == "full")));
        wait_for_text(&[&format!("{text} on node 2")], || nodes.cluster.process(2).output());
    }
    let alerts = flaredb(&["generate", "alerts"]).unwrap();
    assert!(alerts.contains("FlareDBMemoryFull") && alerts.contains("FlareDBMemoryNearlyFull"));
    assert!(flaredb(&["generate", "grafana"]).unwrap().contains("flaredb_memory_limit_bytes"));

    // The report of a node that has stopped expires.
    assert!(error_of(nodes.cluster.client(1), &["MSET", "a", "1", "b", "1"]).contains("OOM"));
    nodes.cluster.kill(2);
    wait_for_full_nodes(&nodes, 1, "");
}
