//! Commands on keys work on every node, and a connection's commands take effect in send order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use test_support::resp::{Reply, connect, text};

use crate::support::cluster::Cluster;
use crate::support::node::info_number;

#[test]
fn no_command_is_redirected() {
    let mut cluster = Cluster::prepare("forwarding").with_standalone();
    cluster.layout.cores = 2;
    cluster.start_all();
    let joiner = cluster.add_node();
    let keys = cluster.key_of_each_group();
    let error = |text: &str| Reply::Error(text.to_owned());
    for node in 1..=joiner {
        let mut steps = vec![("FLUSHALL".to_owned(), text("OK"))];
        for (index, key) in keys.iter().enumerate() {
            steps.extend([
                (format!("INCR {key}"), Reply::Integer(1)),
                ("DBSIZE".to_owned(), Reply::Integer(index as i64 + 1)),
                (format!("WATCH {key}"), text("OK")),
                ("MULTI".to_owned(), text("OK")),
                (format!("INCR {key}"), text("QUEUED")),
                ("EXEC".to_owned(), Reply::List(vec![Reply::Integer(2)])),
                (format!("MOVE {key} 0"), error("ERR source and destination objects are the same")),
                (format!("MOVE {key} 16"), error("ERR DB index is out of range")),
                (format!("COPY {key} other DB 16"), error("ERR DB index is out of range")),
                (format!("GET {key}"), text("2")),
            ]);
        }
        steps.extend([
            (format!("MGET {}", keys.join(" ")), Reply::List(vec![text("2"); keys.len()])),
            (format!("DEL {}", keys.join(" ")), Reply::Integer(keys.len() as i64)),
            ("RANDOMKEY".to_owned(), Reply::Nil),
        ]);
        let lines: Vec<_> = steps.iter().map(|(line, _)| line.clone()).collect();
        let replies = connect(cluster.standalone_addr(node)).pipeline(&lines);
        for ((line, expected), reply) in steps.iter().zip(&replies) {
            assert_eq!(reply, expected, "node {node}: {line}");
        }
        assert_eq!(info_number(cluster.client(node), "redirects"), 0);
    }
}

/// A writer increments a key of each group in turn. Read in reverse, the counters never decrease.
#[test]
pub(crate) fn pipelined_commands_take_effect_in_send_order_across_groups() {
    const ROUNDS: usize = 60;
    let cluster = Cluster::start_standalone("order");
    let keys = cluster.key_of_each_group();
    let writes: Vec<_> = keys.iter().map(|key| format!("INCR {key}")).collect();
    let writes: Vec<_> = writes.iter().cycle().take(ROUNDS * keys.len()).cloned().collect();
    let reads: Vec<_> = keys.iter().rev().map(|key| format!("GET {key}")).collect();
    let done = AtomicBool::new(false);
    let read_until_done = |node: usize, is_pipelined: bool| {
        let mut client = connect(cluster.standalone_addr(node));
        let count = |reply: &Reply| match reply {
            Reply::Nil => 0,
            reply => reply.text().parse().unwrap(),
        };
        loop {
            let is_last = done.load(Ordering::Acquire);
            let replies = match is_pipelined {
                true => client.pipeline(&reads),
                false => reads.iter().map(|line| client.run(line)).collect(),
            };
            let counts: Vec<usize> = replies.iter().map(count).collect();
            assert!(counts.is_sorted(), "node {node}, pipelined: {is_pipelined}: {counts:?}");
            if is_last {
                return assert_eq!(counts, vec![ROUNDS; keys.len()]);
            }
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| read_until_done(2, false));
        scope.spawn(|| read_until_done(3, true));
        let writer = scope.spawn(|| -> Vec<Reply> {
            // A pipeline may be applied in one step, so short ones expose more states.
            let mut client = connect(cluster.standalone_addr(1));
            writes.chunks(9).flat_map(|lines| client.pipeline(lines)).collect()
        });
        let replies = writer.join();
        done.store(true, Ordering::Release);
        for (index, reply) in replies.unwrap().iter().enumerate() {
            assert_eq!(reply.integer() as usize, index / keys.len() + 1);
        }
    });
}

#[test]
fn watch_sees_the_copy_of_an_equal_value_while_an_added_node_has_not_started() {
    let mut cluster = Cluster::start_standalone("unstarted");
    let (mut client, keys) = (connect(cluster.standalone_addr(1)), cluster.key_of_each_group());
    let [from, to] = [&keys[0], &keys[1]];
    assert_eq!(client.run(&format!("MSET {from} 1 {to} 1")), text("OK"));
    let joiner = cluster.prepare_joiner();
    let (peer, addr) = (cluster.peer(joiner), cluster.client(joiner));
    connect(cluster.client(1)).run(&format!("FLARE.ADMIN NODE {joiner} 1 {peer} {addr}")).text();
    assert_eq!(client.run(&format!("WATCH {from}")), text("OK"));
    let lines = [
        "MULTI".into(),
        format!("RENAME {from} {to}"),
        format!("RENAME {to} {from}"),
        "EXEC".into(),
    ];
    let replies = connect(cluster.standalone_addr(1)).pipeline(&lines);
    assert_eq!(replies[3].list(), [text("OK"), text("OK")]);
    assert_eq!(client.pipeline(&["MULTI", "EXEC"]), [text("OK"), Reply::Nil]);
}
