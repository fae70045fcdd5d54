//! A consumer group loses nothing when leaders are killed and its stream moves.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use test_support::resp::{Reply, connect, slot, text};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::background::StopOnDrop;
use crate::support::client::StandaloneClient;
use crate::support::cluster::Cluster;

const CONSUMERS: usize = 8;
/// In different groups. Entry `n` is in the stream `n % 2`, with the ID `n-0`.
const STREAMS: [&str; 2] = ["foo", "bar"];
/// The entries that one pipeline adds.
const BATCH: u64 = 50;

fn is_left_pending(entry: u64) -> bool {
    entry % 100 < 2
}

fn number(id: &Reply) -> u64 {
    id.text().trim_end_matches("-0").parse().unwrap()
}

/// Reads one stream or both. Returns the entries that it has received.
fn consume(
    mut client: StandaloneClient,
    me: usize,
    total: &AtomicU64,
    stop: &AtomicBool,
) -> BTreeSet<u64> {
    let (_stop, mut received, mut may_have_missed) = (StopOnDrop(stop), BTreeSet::new(), false);
    let streams = if me < CONSUMERS / 2 { &STREAMS[..] } else { &STREAMS[me % 2..][..1] };
    while !stop.load(SeqCst) {
        let (options, id) = if may_have_missed { ("", "0 ") } else { ("COUNT 10 BLOCK 500", "> ") };
        let (keys, ids) = (streams.join(" "), id.repeat(streams.len()));
        let line = format!("XREADGROUP GROUP g c{me} {options} STREAMS {keys} {ids}");
        let reply = client.pipeline(&[line]).map(|mut replies| replies.remove(0));
        // The request of a lost connection may take effect late, so an idle consumer checks too.
        let Ok(Reply::List(found)) = reply else {
            may_have_missed = true;
            continue;
        };
        for stream in found {
            let entries = stream.list()[1].list().iter().map(|entry| number(&entry.list()[0]));
            let before = received.len();
            let done =
                entries.inspect(|it| assert!(received.insert(*it) || may_have_missed, "{it}"));
            let done = done.filter(|entry| !is_left_pending(*entry));
            let done = String::from_iter(done.map(|entry| format!(" {entry}")));
            client.retry(&[format!("XACK {} g 0{done}", stream.list()[0].text())]);
            total.fetch_add((received.len() - before) as u64, SeqCst);
        }
        may_have_missed = false;
    }
    received
}

#[test]
fn eight_consumers_get_every_entry_through_leader_kills_and_a_split() {
    let (entries, kills) = (scaled(1500u64), scaled(2u64));
    let mut cluster = Cluster::start_standalone("consumer-group");
    let nodes = cluster.layout.standalone.clone();
    let client = |node| StandaloneClient::new(&nodes, node, &["TRYAGAIN"]);
    for stream in STREAMS {
        let reply = connect(nodes[0]).run(&format!("XGROUP CREATE {stream} g $ MKSTREAM"));
        assert_eq!(reply, text("OK"));
    }
    let (stop, allowed, total) = (&AtomicBool::new(false), &AtomicU64::new(0), &AtomicU64::new(0));
    let produce = || {
        let mut client = client(0);
        for first in (1..=entries).step_by(BATCH as usize) {
            wait_for("the next round", || allowed.load(SeqCst) >= first);
            let add = |n: u64| format!("XADD {} {n} field value", STREAMS[n as usize % 2]);
            client.retry(&Vec::from_iter((first..=entries.min(first + BATCH - 1)).map(add)));
        }
    };
    let wait_until = |count| {
        wait_for("entries flow", || total.load(SeqCst) >= count || stop.load(SeqCst));
    };
    let received = thread::scope(|scope| {
        let stopper = StopOnDrop(stop);
        let consumers = (0..CONSUMERS).map(|me| (client(me), me));
        let consumers = consumers.map(|(it, me)| scope.spawn(move || consume(it, me, total, stop)));
        let consumers = Vec::from_iter(consumers);
        scope.spawn(produce);
        // Each fault begins while the entries of its round are on their way.
        let share = entries.div_ceil(kills + 1);
        for round in 0..=kills {
            let (group, leader) = cluster.owner(STREAMS[round as usize % 2]);
            let start = allowed.fetch_add(share, SeqCst);
            wait_until(start + share / 5);
            if round == kills / 2 {
                let first = slot(STREAMS[round as usize % 2]);
                cluster.admin(1, &format!("group split {group} --slot {first}")).unwrap();
            } else {
                cluster.kill(leader);
                wait_until(start + share / 2);
                cluster.start_node(leader);
            }
            cluster.wait_until_ready();
        }
        wait_until(entries);
        drop(stopper);
        Vec::from_iter(consumers.into_iter().map(|consumer| consumer.join().unwrap()))
    });
    let mut all = Vec::from_iter(received.iter().flatten().copied());
    all.sort_unstable();
    assert!(all.into_iter().eq(1..=entries), "an entry was lost, or two consumers got it");
    for (me, own) in received.iter().enumerate() {
        let lists = STREAMS.map(|stream| format!("XPENDING {stream} g - + {entries} c{me}"));
        let lists = client(me).retry(&lists);
        let pending = lists.iter().flat_map(Reply::list).map(|entry| number(&entry.list()[0]));
        let expected = own.iter().copied().filter(|entry| is_left_pending(*entry));
        assert_eq!(BTreeSet::from_iter(pending), expected.collect(), "consumer {me}");
    }
    let replicas = cluster.admin(1, "check").unwrap();
    assert!(replicas.contains("no differences"), "{replicas}");
    println!("{entries} entries, {kills} kills, 1 split: none lost or shared; {}", replicas.trim());
}
