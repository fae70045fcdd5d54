//! Snapshots of a bank whose accounts lie between the large values, beside transfers.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use test_support::settings::{Rng, seed};
use test_support::wait::wait_for;

use super::bulk::{self, Bulk};
use super::cluster::{Cluster, serve_if_node, take_turn};
use super::connection::Connection;
use super::{ALLOWANCE_BYTES, cache_bytes, data_bytes, settings, split_bytes};

const ACCOUNTS: u64 = 32;
const BALANCE: u64 = 100;

fn account(number: u64) -> String {
    format!("{}/account", bulk::key(number * bulk::key_count() / ACCOUNTS))
}

#[derive(Default)]
struct Clients {
    is_stopped: AtomicBool,
    transfers: AtomicU64,
    sums: AtomicU64,
}

impl Clients {
    fn transfer(&self, node: SocketAddr, mut rng: Rng) {
        let mut connection = Connection::open(node);
        while !self.is_stopped.load(Relaxed) {
            // Half of the transfers contend for the first account.
            let [from, to] = [(); 2].map(|()| account(rng.below(ACCOUNTS) * rng.below(4).min(1)));
            match connection.call(format!("transfer {from} {to} {}", rng.below(BALANCE))) {
                Ok(_) => _ = self.transfers.fetch_add(1, Relaxed),
                Err(error) => assert!(error.contains("cannot add -"), "{error}"),
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn sum(&self, node: SocketAddr) {
        let expected = format!("keys {} sum {}", bulk::key_count() + ACCOUNTS, ACCOUNTS * BALANCE);
        let mut connection = Connection::open(node);
        while !self.is_stopped.load(Relaxed) {
            let (started, transfers) = (Instant::now(), self.transfers.load(Relaxed));
            assert_eq!(connection.call("sum 0 :").map(String::from_utf8), Ok(Ok(expected.clone())));
            let (time, transfers) = (started.elapsed(), self.transfers.load(Relaxed) - transfers);
            println!("{} MiB in {time:.1?}, beside {transfers} transfers", data_bytes() >> 20);
            self.sums.fetch_add(1, Relaxed);
        }
    }

    /// Waits for a transfer, and for a sum that has begun after this call.
    fn wait_for_progress(&self) {
        let (transfers, sums) = (self.transfers.load(Relaxed), self.sums.load(Relaxed));
        wait_for("transfers and sums", || {
            self.transfers.load(Relaxed) > transfers && self.sums.load(Relaxed) > sums + 1
        });
    }
}

fn reshard_and_restart(cluster: &mut Cluster, clients: &Clients) {
    for number in [ACCOUNTS / 3, ACCOUNTS / 2] {
        // The autopilot merges the small ranges around this account again.
        let keys = ["", "/a", "/b"].map(|end| account(number).replace("/account", end));
        keys.iter().for_each(|key| drop(cluster.admin(&format!("split {key}")).unwrap()));
        cluster.wait_until("a small range is merged away", |status| {
            status.ranges.iter().all(|range| range.start.as_deref() != Some(keys[1].as_bytes()))
        });
    }
    clients.wait_for_progress();
    cluster.wait_until_healthy();
    cluster.kill(3);
    clients.wait_for_progress();
    cluster.restart(3, None);
    clients.wait_for_progress();
}

#[test]
fn a_snapshot_keeps_the_total_beside_transfers_splits_merges_and_a_restart() {
    serve_if_node();
    let _turn = take_turn();
    let (mut cluster, clients) = (Cluster::start(3, settings()), &Clients::default());
    let nodes = cluster.addresses();
    Bulk::new().load(&nodes);
    let deposits = (0..ACCOUNTS).map(|number| format!(" {} {BALANCE}", account(number)));
    Connection::open(nodes[0]).call(format!("put{}", String::from_iter(deposits))).unwrap();
    cluster.wait_until("the ranges are split", |status| {
        status.ranges.iter().all(|range| range.bytes <= split_bytes())
    });
    thread::scope(|scope| {
        for (index, node) in nodes[..2].repeat(3).into_iter().enumerate() {
            scope.spawn(move || clients.transfer(node, Rng::new(seed(0) << 8 | index as u64)));
        }
        scope.spawn(|| clients.sum(nodes[1]));
        let result = catch_unwind(AssertUnwindSafe(|| reshard_and_restart(&mut cluster, clients)));
        clients.is_stopped.store(true, Relaxed);
        result.unwrap();
    });
    cluster.wait_until_healthy();
    cluster.admin("check").unwrap();
    // It has replayed the pins of released snapshots, and keeps those until their lease ends.
    cluster.kill(3);
    wait_for("the nodes drop the snapshots", || cluster.metric("pinned_snapshots") == 0);
    let peak = cluster.peak_bytes().into_values().max().unwrap();
    println!("peak {} MiB", peak >> 20);
    assert!(peak <= cache_bytes() + ALLOWANCE_BYTES);
}
