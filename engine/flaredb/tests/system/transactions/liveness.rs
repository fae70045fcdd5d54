//! Progress under contention, and while one group has no quorum.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use test_support::resp::{Reply, slot};

use crate::support::background::StopOnDrop;
use crate::support::client::Outcome;
use crate::support::cluster::Cluster;
use crate::support::transactions::assert_no_locks;
use crate::support::transactions::client::{Client, Request, ok};

const CONTENDERS: u64 = 64;
/// Every client must complete this many requests while all the others keep sending.
const COMPLETED_MIN: u64 = 3;
/// A client is starved if a writer completes this many requests before it completes its minimum.
const COMPLETED_MAX: u64 = 100 * COMPLETED_MIN;
/// A client is also starved if this many of its requests fail.
const FAILURES_MAX: u64 = 10;

#[derive(Debug, Default)]
struct Tally {
    completed: u64,
    failed: u64,
    increments: u64,
    uncertain_increments: u64,
}

#[test]
fn no_client_starves_when_64_contend_for_4_keys() {
    let cluster = Cluster::start_standalone("contention");
    let (nodes, keys) = (&cluster.layout.standalone, cluster.key_of_each_group()[..4].to_vec());
    assert_eq!(Client::standalone(nodes, 0).retry(&Request::set_all("MSET", &keys, "0")), ok());
    let (satisfied, stop) = (AtomicU64::new(0), AtomicBool::new(false));

    let contend = |id: u64| {
        let _stop = StopOnDrop(&stop);
        let (mut client, mut tally) = (Client::standalone(nodes, id), Tally::default());
        // Each client keeps its role, so that a role that always loses is noticed.
        let writes = [0, 1, 2, 4][id as usize % 4];
        while !stop.load(Ordering::Relaxed)
            && satisfied.load(Ordering::Relaxed) < CONTENDERS
            && tally.failed < FAILURES_MAX
            && (writes == 0 || tally.completed < COMPLETED_MAX)
        {
            let keys = client.choose(keys.clone(), 4);
            let increment = |key: &String| Request::command(["INCR", key]);
            let request = match writes {
                0 => Request::on_keys("MGET", &keys),
                1 => increment(&keys[0]),
                _ => Request::multi(keys[..writes as usize].iter().map(increment)),
            };
            match client.call(&request) {
                Outcome::Known(Reply::Error(text)) => panic!("{request:?}: {text}"),
                Outcome::Known(_) => {
                    tally.completed += 1;
                    tally.increments += writes;
                    satisfied
                        .fetch_add((tally.completed == COMPLETED_MIN).into(), Ordering::Relaxed);
                }
                Outcome::Refused(_) => tally.failed += 1,
                Outcome::Unknown(_) => {
                    tally.failed += 1;
                    tally.uncertain_increments += writes;
                }
            }
        }
        (tally, satisfied.load(Ordering::Relaxed))
    };
    let (tallies, satisfied): (Vec<Tally>, Vec<u64>) = thread::scope(|scope| {
        let clients: Vec<_> = (0..CONTENDERS).map(|id| scope.spawn(move || contend(id))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).unzip()
    });

    let counts: Vec<_> = tallies.iter().map(|tally| (tally.completed, tally.failed)).collect();
    println!("completed and failed requests per client: {counts:?}");
    // Measured when the first client stopped: after that, a starved client would catch up.
    assert_eq!(satisfied.iter().min(), Some(&CONTENDERS), "clients that reached the minimum");

    assert_no_locks(&cluster);
    let values = Client::standalone(nodes, 0).retry(&Request::on_keys("MGET", &keys));
    let total: u64 = values.list().iter().map(|value| value.text().parse::<u64>().unwrap()).sum();
    let acknowledged: u64 = tallies.iter().map(|tally| tally.increments).sum();
    let uncertain: u64 = tallies.iter().map(|tally| tally.uncertain_increments).sum();
    assert!(
        (acknowledged..=acknowledged + uncertain).contains(&total),
        "total {total}, after {acknowledged} acknowledged and {uncertain} uncertain increments"
    );
}

#[test]
fn a_group_without_quorum_blocks_only_transactions_that_touch_it() {
    let mut cluster = Cluster::start_standalone("lost-quorum");
    let keys = cluster.key_of_each_group()[..4].to_vec();
    let (healthy, lost) = (&keys[..3], slot(&keys[3]));
    cluster.admin(1, "group create 7 --on 3").unwrap();
    cluster.admin(1, &format!("slots move {lost}-{lost} 7")).unwrap();
    let nodes = cluster.layout.standalone[..2].to_vec();
    let mut client = Client::standalone(&nodes, 0);
    assert_eq!(client.retry(&Request::set_all("MSET", &keys, "old")), ok());
    // Otherwise the lost group could still hold this transaction, and its coordinator with it.
    assert_no_locks(&cluster);
    cluster.kill(3);
    assert_eq!(client.retry(&Request::set_all("MSET", healthy, "old")), ok());

    // The blocked transaction shares its coordinator and one key with the later ones.
    let blocked = Request::set_all("MSET", &[keys[0].clone(), keys[3].clone()], "blocked");
    let outcome = thread::scope(|scope| {
        let blocked = scope.spawn(|| Client::standalone(&nodes, 1).call(&blocked));
        loop {
            assert_eq!(client.retry(&Request::set_all("MSET", &healthy[1..], "new")), ok());
            if blocked.is_finished() {
                break blocked.join().unwrap();
            }
        }
    });
    assert!(matches!(&outcome, Outcome::Refused(e) if e.starts_with("CLUSTERDOWN")), "{outcome:?}");
    let values = client.retry(&Request::on_keys("MGET", healthy));
    assert_eq!(values.texts(), ["old", "new", "new"]);
    assert_eq!(client.retry(&Request::set_all("MSET", healthy, "newer")), ok());

    cluster.start_node(3);
    cluster.wait_until_ready();
    assert_no_locks(&cluster);
    let values = client.retry(&Request::on_keys("MGET", &keys));
    assert_eq!(values.texts(), ["newer", "newer", "newer", "old"]);
}
