//! Contending clients share transactions, and do not suffer from each other's faults.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::thread;

use test_support::resp::{Reply, connect, text};

use crate::support::background::repeating;
use crate::support::cluster::Cluster;

const CLIENTS: usize = 8;
const ROUNDS: usize = 60;
const SCRIPT: &str = "redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2]))";

fn transfer(a: &str, b: &str) -> Vec<String> {
    vec!["MULTI".into(), format!("INCR {a}"), format!("INCR {b}"), "EXEC".into()]
}

/// Repeats a pipeline on each of several connections. Every result must be new.
fn contend(addr: SocketAddr, lines: &[String], result: fn(&[Reply]) -> i64) -> BTreeSet<i64> {
    let run = || {
        let mut client = connect(addr);
        let all = Vec::from_iter((0..ROUNDS).map(|_| result(&client.pipeline(lines))));
        assert!(all.is_sorted(), "{all:?}");
        all
    };
    let results = thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(run));
        BTreeSet::from_iter(clients.into_iter().flat_map(|client| client.join().unwrap()))
    });
    assert_eq!(results.len(), CLIENTS * ROUNDS);
    results
}

fn transferred(replies: &[Reply]) -> i64 {
    let [a, b] = replies[3].list() else { panic!("{replies:?}") };
    assert_eq!(a, b);
    a.integer()
}

/// Counts on all nodes, because contended requests are delegated.
fn shared_batches(cluster: &Cluster) -> u64 {
    cluster.total("shared_batches")
}

#[test]
fn contending_transactions_and_scripts_share_batches() {
    let cluster = Cluster::start_standalone("shared");
    let (addr, keys) = (cluster.standalone_addr(1), cluster.key_of_each_group());
    let all = BTreeSet::from_iter(1..=(CLIENTS * ROUNDS) as i64);
    assert_eq!(contend(addr, &transfer(&keys[0], &keys[1]), transferred), all);
    let batches = shared_batches(&cluster);
    let script = [format!("EVAL {SCRIPT} 2 {} {}", keys[2], keys[3])];
    assert_eq!(contend(addr, &script, |replies| replies[0].integer()), all);
    assert!(batches > 0 && shared_batches(&cluster) > batches);
}

/// dramatiq declares only a prefix, from which its script derives the keys.
#[test]
fn contending_scripts_with_undeclared_keys_share_batches() {
    let cluster = Cluster::start_standalone("undeclared");
    let (addr, keys) = (cluster.standalone_addr(1), cluster.key_of_each_group());
    let (script, all) = (SCRIPT.replace("KEYS", "ARGV"), 1..=(CLIENTS * ROUNDS) as i64);
    for (declared, keys) in ["1 prefix", "0"].into_iter().zip(keys.chunks(2)) {
        let before = shared_batches(&cluster);
        let line = [format!("EVAL {script} {declared} {} {}", keys[0], keys[1])];
        assert_eq!(contend(addr, &line, |it| it[0].integer()), all.clone().collect());
        assert!(shared_batches(&cluster) > before, "with the keys {declared}");
    }
}

#[test]
fn clients_that_close_or_ask_for_too_much_do_not_fail_the_others() {
    let cluster = Cluster::start_standalone("disturbed");
    let (addr, keys) = (cluster.standalone_addr(1), cluster.key_of_each_group());
    let lines = transfer(&keys[0], &keys[1]);
    let request = lines.join("\r\n") + "\r\n";
    connect(addr).call(&["SET", &keys[2], &"x".repeat(1 << 20)]).unwrap();
    let mut greedy = lines.clone();
    greedy.splice(1..1, vec![format!("GET {}", keys[2]); 34]);
    let disturb = || {
        // Closing with unread replies resets the connection.
        for _ in 0..10 {
            let mut stream = test_support::connect(addr);
            stream.write_all(request.as_bytes()).unwrap();
            stream.peek(&mut [0]).unwrap();
        }
        // A client that half-closes still gets its reply.
        let (mut stream, mut replies) = (test_support::connect(addr), String::new());
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_string(&mut replies).unwrap();
        assert!(replies.contains("*2\r\n:"), "{replies}");
        let refusal = connect(addr).pipeline(&greedy).pop();
        assert!(matches!(refusal, Some(Reply::Error(it)) if it.contains("nothing was changed")));
    };
    repeating(disturb, || contend(addr, &lines, transferred));
}

#[test]
fn a_group_without_a_quorum_does_not_fail_commands_on_other_groups() {
    let mut cluster = Cluster::prepare("outage").with_standalone();
    cluster.layout.replicas = 1;
    cluster.start_all();
    let addr = cluster.standalone_addr(1);
    let [here, there, lost] = [1, 2, 3].map(|node| cluster.keys_led_by(node, "k").next().unwrap());
    let doomed = format!("MSET {lost} 1 {{{here}}}other 1");
    assert_eq!(connect(addr).run(&doomed), text("OK"));
    let lines = transfer(&here, &there);
    let disturb = || drop(connect(addr).run(&doomed));
    repeating(disturb, || {
        repeating(
            || assert!(transferred(&connect(addr).pipeline(&lines)) > 0),
            || {
                cluster.kill(3);
                contend(addr, &lines, transferred);
            },
        );
    });
}
