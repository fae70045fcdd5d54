//! Requests end although their keys are hot, or they need many keys.

use test_support::resp::{Reply, commands, connect, text};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::background::Background;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;

#[test]
fn a_script_is_served_while_plain_writes_keep_changing_its_key() {
    const SCRIPT: &str = "return redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1]))";
    let cluster = Cluster::start_standalone("hot-counter");
    let keys = cluster.key_of_each_group();
    let writers = [1, 2, 3, 1, 2, 3].map(|node| {
        let (mut client, line) =
            (connect(cluster.standalone_addr(node)), format!("INCR {}", keys[0]));
        Background::start(move |count: &mut u64, _| {
            *count += u64::from(client.run(&line).integer() > 0)
        })
    });
    let (mut client, calls) = (connect(cluster.standalone_addr(1)), scaled(20_u64));
    for _ in 0..calls {
        assert_eq!(client.call(&["EVAL", SCRIPT, "2", &keys[0], &keys[1]]).unwrap(), text("OK"));
    }
    let writes: u64 = writers.map(Background::stop).iter().sum();
    assert_eq!(client.run(&format!("GET {}", keys[0])), text(&(writes + calls).to_string()));
    let runs = cluster.total("script_runs_on_copies");
    assert!(runs <= 3 * calls, "{runs} runs");
}

#[test]
fn workers_that_move_elements_across_groups_share_transactions() {
    const WORKERS: usize = 300;
    let cluster = Cluster::start_standalone("movers");
    let (keys, rounds) = (cluster.key_of_each_group(), scaled(3_usize));
    let mut workers =
        Vec::from_iter((0..WORKERS).map(|it| connect(cluster.standalone_addr(1 + it % 3))));
    let request = commands([format!("RPOPLPUSH {} {}", keys[0], keys[1])]);
    let jobs = Vec::from_iter((0..WORKERS).map(|job| format!("{job:0100}")));
    for _ in 0..rounds {
        workers[0].run(&format!("LPUSH {} {}", keys[0], jobs.join(" ")));
        workers.iter_mut().for_each(|worker| worker.send(&request).unwrap());
        let mut taken =
            Vec::from_iter(workers.iter_mut().map(|it| it.receive().unwrap().text().to_owned()));
        taken.sort();
        assert_eq!(taken, jobs);
    }
    let (moves, transactions) = (rounds * WORKERS, cluster.total("cross_group_transactions"));
    assert_eq!(workers[0].run(&format!("LLEN {}", keys[1])), Reply::Integer(moves as i64));
    assert!(4 * transactions < moves as u64, "{transactions} transactions");
}

#[test]
fn requests_that_have_not_begun_are_dropped_with_their_connections() {
    const CLIENTS: usize = 400;
    let cluster = Cluster::start_standalone("departures");
    let (addr, keys) = (cluster.standalone_addr(1), cluster.key_of_each_group());
    let mut client = connect(addr);
    // Together they would take many seconds, and they share no batch.
    client.run(&format!("SETRANGE {} 8000000 x", keys[0]));
    let copy = format!("COPY {} {} REPLACE", keys[0], keys[1]);
    for mut leaving in Vec::from_iter((0..CLIENTS).map(|_| connect(addr))) {
        leaving.send(&commands([&copy])).unwrap();
    }
    wait_for("their connections are closed", || info_number(addr, "connected_clients") <= 2);
    let waits = cluster.total("lock_waits");
    assert!(waits < CLIENTS as u64 / 4, "{waits} requests have queued for the locks");
    assert_eq!(client.run(&copy), Reply::Integer(1));
}

#[test]
fn a_sum_over_all_keys_takes_a_few_runs() {
    let cluster = Cluster::start_standalone("sum");
    let (mut client, thousands) = (connect(cluster.standalone_addr(1)), scaled(10_i64).min(100));
    for high in 0..thousands {
        let pairs = String::from_iter((0..1000).map(|low| format!(" {high}:{low} 1")));
        client.run(&format!("MSET{pairs}"));
    }
    let script = "local sum = 0 for _, key in ipairs(redis.call('KEYS', '*')) do \
                  sum = sum + redis.call('GET', key) end return sum";
    assert_eq!(client.call(&["EVAL", script, "0"]).unwrap(), Reply::Integer(1000 * thousands));
    let runs = cluster.total("script_runs_on_copies");
    assert!(runs <= 4, "{runs} runs");
}
