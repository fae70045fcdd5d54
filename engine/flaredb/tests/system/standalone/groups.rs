//! A consumer group loses nothing when leaders are killed and its stream moves.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use test_support::settings::scaled;
use test_support::wait::wait_for;

use super::{TIMEOUT, call, connect, start, text};
use crate::support::chaos::StopOnDrop;
use crate::support::cluster::Cluster;
use crate::support::resp::{Connection, Reply, slot};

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

/// A client that moves to the next node after a failure.
pub(crate) struct Client<'a> {
    nodes: &'a [SocketAddr],
    node: usize,
    connection: Option<Connection>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(nodes: &'a [SocketAddr], node: usize) -> Self {
        Self { nodes, node, connection: None }
    }

    /// Returns `None` if any outcome is unknown, or a command was refused for now.
    fn try_all(&mut self, lines: &[String]) -> Option<Vec<Reply>> {
        let open = || Connection::open(self.nodes[self.node % 3], TIMEOUT).ok();
        let replies = self.connection.take().or_else(open).and_then(|mut connection| {
            connection.send((lines.join("\r\n") + "\r\n").as_bytes()).ok()?;
            let all: Vec<_> =
                lines.iter().map(|_| connection.receive().ok()).collect::<Option<_>>()?;
            self.connection = Some(connection);
            Some(all)
        });
        let is_transient = |reply: &Reply| {
            let Reply::Error(text) = reply else { return false };
            let codes = ["CLUSTERDOWN", "LOADING", "TRYAGAIN", "UNCERTAIN"];
            let is_transient = codes.iter().any(|code| text.starts_with(code));
            assert!(is_transient || text.contains("equal or smaller"), "{lines:?}: {text}");
            is_transient
        };
        let replies = replies.filter(|all| !all.iter().any(is_transient));
        if replies.is_none() {
            (self.node, self.connection) = (self.node + 1, None);
            thread::sleep(Duration::from_millis(20));
        }
        replies
    }

    pub(crate) fn repeat(&mut self, lines: &[String]) -> Vec<Reply> {
        wait_for("a reply arrives", || self.try_all(lines))
    }
}

/// Reads one stream or both. Returns the entries that it has received.
fn consume(
    mut client: Client<'_>,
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
        let reply = client.try_all(&[line]).map(|mut replies| replies.remove(0));
        // The request of a lost connection may take effect late, so an idle consumer checks too.
        let Some(Reply::List(found)) = reply else {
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
            client.repeat(&[format!("XACK {} g 0{done}", stream.list()[0].text())]);
            total.fetch_add((received.len() - before) as u64, SeqCst);
        }
        may_have_missed = false;
    }
    received
}

/// Returns the group of a key, and its leader.
fn owner(cluster: &Cluster, key: &str) -> (u64, usize) {
    let mut groups = cluster.groups(1).unwrap().into_iter();
    let found = groups.find(|(_, group)| (group.first_slot..=group.last_slot).contains(&slot(key)));
    found.map(|(number, group)| (number, group.leader.max(1) as usize)).unwrap()
}

#[test]
fn eight_consumers_get_every_entry_through_leader_kills_and_a_split() {
    let (entries, kills) = (scaled(1500u64), scaled(2u64));
    let mut cluster = start("consumer-group");
    let nodes = cluster.layout.standalone.clone();
    let client = |node| Client::new(&nodes, node);
    for stream in STREAMS {
        let reply = call(&mut connect(nodes[0]), &format!("XGROUP CREATE {stream} g $ MKSTREAM"));
        assert_eq!(reply, text("OK"));
    }
    let (stop, allowed, total) = (&AtomicBool::new(false), &AtomicU64::new(0), &AtomicU64::new(0));
    let produce = || {
        let mut client = client(0);
        for first in (1..=entries).step_by(BATCH as usize) {
            wait_for("the next round", || allowed.load(SeqCst) >= first);
            let add = |n: u64| format!("XADD {} {n} field value", STREAMS[n as usize % 2]);
            client.repeat(&Vec::from_iter((first..=entries.min(first + BATCH - 1)).map(add)));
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
            let (group, leader) = owner(&cluster, STREAMS[round as usize % 2]);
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
        let lists = client(me).repeat(&lists);
        let pending = lists.iter().flat_map(Reply::list).map(|entry| number(&entry.list()[0]));
        let expected = own.iter().copied().filter(|entry| is_left_pending(*entry));
        assert_eq!(BTreeSet::from_iter(pending), expected.collect(), "consumer {me}");
    }
    let replicas = cluster.admin(1, "check").unwrap();
    assert!(replicas.contains("no differences"), "{replicas}");
    println!("{entries} entries, {kills} kills, 1 split: none lost or shared; {}", replicas.trim());
}
