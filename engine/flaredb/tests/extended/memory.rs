//! Freed memory returns to the system.

use test_support::ports;
use test_support::process::{memory_bytes, resident_bytes};
use test_support::resp::{Reply, command, connect};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::monitored::Monitored;
use crate::support::node::info_number;
use crate::support::site::{Site, flaredb, run, shows};

#[test]
fn the_memory_of_scattered_deletions_returns_to_the_system() {
    const VALUE_BYTES: usize = 4000;
    let (site, http) = (Site::new(), ports::address());
    let settings = format!("http = '{http}'\nsnapshot_log_bytes = 10000000000");
    let node = site.start(flaredb(), &settings);
    let used = || memory_bytes(node.pid(), "RssAnon:");
    let (empty, batches) = (used(), scaled(300usize));
    // Even batches are strings, and odd ones fields of a hash.
    let (mut connection, mut deletions) = (site.connect(), Vec::new());
    let names = |batch: usize| (0..100).map(move |number| format!("{{k}}{batch}.{number}"));
    let value = |name: &str| format!("{name:x<VALUE_BYTES$}");
    for batch in 0..batches {
        let (set, delete): (&[&str], &[&str]) =
            if batch % 2 == 0 { (&["MSET"], &["DEL"]) } else { (&["HSET", "h"], &["HDEL", "h"]) };
        let pairs = Vec::from_iter(names(batch).flat_map(|name| [name.clone(), value(&name)]));
        let words = Vec::from_iter(set.iter().copied().chain(pairs.iter().map(String::as_str)));
        connection.retry(&words);
        let doomed = Vec::from_iter(names(batch).filter(|name| !name.ends_with('0')));
        let words = delete.iter().copied().chain(doomed.iter().map(String::as_str));
        deletions.extend(command(&Vec::from_iter(words)));
    }
    connection.send(&deletions).unwrap();
    (0..batches).for_each(|_| assert_eq!(connection.receive().unwrap(), Reply::Integer(90)));

    let kept = (batches * 10 * VALUE_BYTES) as u64;
    wait_for("the memory is returned", || match used() {
        now if now < empty + 2 * kept + (48 << 20) => Ok(()),
        now => Err(format!("{} MiB for {} MiB of data", now >> 20, kept >> 20)),
    });
    for batch in 0..batches {
        let name = format!("{{k}}{batch}.50");
        let read: &[&str] = if batch % 2 == 0 { &["GET", &name] } else { &["HGET", "h", &name] };
        assert_eq!(connection.call(read).unwrap().text(), value(&name));
    }
    shows(&run(flaredb().args(["status", "--at", &http.to_string()])).1, "resident");
}

#[test]
fn every_replica_frees_flushed_keys_without_further_writes() {
    const ROUND_BYTES: u64 = 48 << 20;
    let mut cluster = Cluster::prepare("memory-flush").with_standalone();
    cluster.layout.snapshot_log_bytes = 64 << 20;
    let nodes = Monitored::start(cluster, &[]);
    let client = &mut connect(nodes.cluster.standalone_addr(1));
    let resident = |node| resident_bytes(nodes.cluster.pid(node));
    let mut after_first_round = None;
    for group in 1..=6 {
        // Short entries with long values stay out of the log and its cache.
        let tag = nodes.cluster.key_of(group);
        let set = |n| format!("SETRANGE {{{tag}}}{n} {} v", ROUND_BYTES / 2048);
        let writes = Vec::from_iter((0..2048).map(set));
        for writes in writes.chunks(64) {
            let writes = Vec::from_iter(writes.iter().map(String::as_str));
            let replies = client.pipeline(&[&["MULTI"], &writes[..], &["EXEC"]].concat());
            let lengths = replies[65].list().iter().filter(|it| matches!(it, Reply::Integer(_)));
            assert_eq!(lengths.count(), 64, "{replies:?}");
        }
        assert_eq!(client.run("FLUSHALL").text(), "OK");
        wait_for("the memory is no longer counted", || {
            let used = |node| info_number(nodes.cluster.client(node), "used_memory_dataset");
            (1..=3).all(|node| used(node) < 1 << 20)
        });
        after_first_round.get_or_insert([1, 2, 3].map(resident));
    }
    for (node, first) in (1..).zip(after_first_round.unwrap()) {
        assert!(resident(node) < first + 2 * ROUND_BYTES, "{first} grew to {}", resident(node));
    }
}
