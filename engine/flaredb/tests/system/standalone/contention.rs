//! Clients on several nodes contend for keys, and their work meets at one sequencer.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use test_support::resp::{Reply, connect, text};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::background::StopOnDrop;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;

const SCRIPT: &str = "redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2]))";

/// Returns two keys of different groups that `node` leads.
fn keys_on(cluster: &Cluster, node: u64) -> Option<[String; 2]> {
    let all = cluster.key_of_each_group().into_iter().zip(cluster.groups(1)?.into_values());
    let mut led = all.filter(|(_, group)| group.leader == node).map(|(key, _)| key);
    Some([led.next()?, led.next()?])
}

#[test]
fn delegated_writes_apply_once_although_their_sequencer_is_killed() {
    let mut cluster = Cluster::start_standalone("delegated");
    let addrs = [1, 2].map(|node| cluster.standalone_addr(node));
    let total = |field| addrs.iter().map(|addr| info_number(*addr, field)).sum::<u64>();
    for round in 0..scaled(2_u32) {
        // Either key can be the anchor, so node 3 has the sequencer.
        let [a, b] = wait_for("node 3 leads two groups", || keys_on(&cluster, 3))
            .map(|key| format!("{{{key}}}{round}"));
        let (stop, results) = (AtomicBool::new(false), Mutex::new(BTreeSet::new()));
        let run = |client: usize| {
            let lines = match client % 3 {
                0 => vec![format!("EVAL {SCRIPT} 2 {a} {b}")],
                _ => vec!["MULTI".into(), format!("INCR {a}"), format!("INCR {b}"), "EXEC".into()],
            };
            let mut connection = connect(addrs[client % 2]);
            while !stop.load(SeqCst) {
                let result = match connection.pipeline(&lines).pop().unwrap() {
                    Reply::Integer(result) => result,
                    Reply::Error(error) => {
                        assert!(error.starts_with("CLUSTERDOWN"), "{error}");
                        continue;
                    }
                    both => {
                        assert_eq!(both.list()[0], both.list()[1]);
                        both.list()[0].integer()
                    }
                };
                assert!(results.lock().unwrap().insert(result), "{result} was returned twice");
            }
        };
        let await_contended_commands = || {
            let before = total("contended_commands");
            wait_for("commands go to one sequencer", || total("contended_commands") > before + 100);
        };
        thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            (0..12).for_each(|client| _ = scope.spawn(move || run(client)));
            await_contended_commands();
            cluster.kill(3);
            await_contended_commands();
            cluster.start_node(3);
            cluster.wait_until_settled();
        });
        let count = text(&results.lock().unwrap().len().to_string());
        let stored = connect(addrs[0]).run(&format!("MGET {a} {b}"));
        assert_eq!(stored.list(), [count.clone(), count]);
    }
    assert!(total("write_fences") > 0 && total("cross_group_commands") > 0);
}

#[test]
fn each_message_of_contending_scripts_is_published_once_and_in_order() {
    const ROUNDS: usize = 100;
    let cluster = Cluster::start_standalone("publishing");
    let keys = cluster.key_of_each_group()[..2].join(" ");
    let addrs = [1, 2, 3].map(|node| cluster.standalone_addr(node));
    let run = |client: usize| {
        let (mut publisher, mut subscriber) = (connect(addrs[client % 3]), connect(addrs[0]));
        subscriber.run(&format!("SUBSCRIBE {client}"));
        let script =
            format!("EVAL redis.call('PUBLISH',ARGV[1],ARGV[2]);{SCRIPT} 2 {keys} {client}");
        for _ in 0..ROUNDS {
            publisher.pipeline(&[
                format!("{script} a"),
                format!("{script} b"),
                format!("PUBLISH {client} c"),
            ]);
            let received = [(); 3].map(|()| subscriber.receive().unwrap().list()[2].clone());
            assert_eq!(received, ["a", "b", "c"].map(text));
        }
    };
    thread::scope(|scope| (0..6).for_each(|client| _ = scope.spawn(move || run(client))));
    assert!(addrs.iter().all(|addr| info_number(*addr, "contended_commands") > 0));
}

#[test]
fn a_script_that_fails_at_each_missing_key_needs_few_runs() {
    const IDS: i64 = 2000;
    let cluster = Cluster::start_standalone("prices");
    let addr = cluster.standalone_addr(1);
    let mut client = connect(addr);
    client.run(&(1..=IDS).fold("MSET".to_owned(), |all, id| format!("{all} price:{id} {id}")));
    client.run(&(1..=IDS).fold("RPUSH ids".to_owned(), |all, id| format!("{all} {id}")));
    let script = "local sum = 0 for _, id in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do \
                  sum = sum + redis.call('GET', 'price:' .. id) end return sum";
    let sum = client.call(&["EVAL", script, "1", "ids"]).unwrap();
    assert_eq!(sum, Reply::Integer(IDS * (IDS + 1) / 2));
    let runs = info_number(addr, "script_runs_on_copies");
    assert!(runs < 100, "{runs} runs");
}

#[test]
fn a_script_that_has_computed_for_long_runs_on_a_thread() {
    let cluster = Cluster::start_standalone("slow-script");
    let (addr, keys) = (cluster.standalone_addr(1), cluster.key_of_each_group());
    let mut client = connect(addr);
    let script = format!("while ARGV[1] == 'forever' do string.rep('x', 9999) end {SCRIPT}");
    let mut run = |mode| client.call(&["EVAL", &script, "2", &keys[0], &keys[1], mode]).unwrap();
    assert!(matches!(run("forever"), Reply::Error(_)));
    assert_eq!(info_number(addr, "script_runs_on_threads"), 0);
    assert_eq!(run("once"), Reply::Integer(1));
    assert!(info_number(addr, "script_runs_on_threads") > 0);
}
