//! Backs up a cluster under load and through a node failure, and restores it into another.

mod handoffs;
mod memory;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use flaredb::rdb::Writer;
use test_support::resp::{Reply, ask};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::background::repeating;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::tools::flaredb;

const STRINGS: usize = 500;
const FIELDS: usize = 4000;

fn fill(client: &mut ClusterClient) {
    // These bytes are markers at the start of a group's reply.
    let long = "!?".repeat(50_000);
    for n in 0..STRINGS {
        let key = format!("string-{n}");
        match n % 10 {
            0 => client.run(&["SET", &key, &long, "PXAT", "4102444800123"]),
            1 => client.run(&["SET", &key, "", "PX", "1"]),
            _ => client.run(&["SET", &key, &format!("{n}\r\n\0")]),
        };
    }
    for n in 0..FIELDS / 100 {
        let pairs: Vec<_> =
            (n * 100..(n + 1) * 100).flat_map(|f| [format!("f{f}"), "v".repeat(f)]).collect();
        let mut words = vec!["HSET", "hash"];
        words.extend(pairs.iter().map(String::as_str));
        client.run(&words);
    }
    client.run(&["PEXPIREAT", "hash", "4102444800456"]);
    client.run(&["HPEXPIREAT", "hash", "4102444800007", "FIELDS", "2", "f1", "f3000"]);
}

/// Returns the value and the expiry times of a key.
fn read_key(client: &mut ClusterClient, key: &str) -> Vec<Reply> {
    let value = if key == "hash" { "HGETALL" } else { "GET" };
    let mut value = client.retry(&[value, key]);
    if let Reply::List(items) = &mut value {
        let mut pairs: Vec<_> = items.chunks(2).map(<[Reply]>::to_vec).collect();
        pairs.sort_by_key(|pair| pair[0].text().to_owned());
        *items = pairs.concat();
    }
    let mut all = vec![value, client.retry(&["PEXPIRETIME", key])];
    if key == "hash" {
        let fields = ["HPEXPIRETIME", key, "FIELDS", "3", "f1", "f2", "f3000"];
        all.push(client.retry(&fields));
    }
    all
}

#[test]
fn what_was_acknowledged_is_in_the_backup_and_comes_back_elsewhere() {
    let dir = temp_dir();
    let file = dir.path().join("backup.rdb");
    let file = file.to_str().unwrap();
    let mut from = Cluster::start_small("saved");
    let mut client = ClusterClient::new(&from.layout.clients);
    fill(&mut client);

    // During the backup, a client sets two keys of one group to the same increasing number.
    let (count, mut writer) = (AtomicU64::new(0), ClusterClient::new(&from.layout.clients));
    let write = || {
        let next = (count.load(Ordering::Relaxed) + 1).to_string();
        writer.retry(&["MSET", "{two}a", &next, "{two}b", &next]);
        count.fetch_add(1, Ordering::Relaxed);
    };
    let known = repeating(write, || {
        wait_for("some writes succeed", || count.load(Ordering::Relaxed) >= 50);
        let (known, at) = (count.load(Ordering::Relaxed), from.client(1).to_string());
        thread::scope(|scope| {
            scope.spawn(|| flaredb(&["backup", "--timeout", "60s", "--at", &at, file]).unwrap());
            thread::sleep(Duration::from_millis(50));
            from.kill(2);
        });
        known
    });

    let to = Cluster::prepare("restored").with_groups(4).started();
    let at = to.client(3).to_string();
    flaredb(&["restore", "--at", &at, file]).unwrap();
    let mut other = ClusterClient::new(&to.layout.clients);
    let strings = (0..STRINGS).map(|n| format!("string-{n}"));
    for key in strings.chain(["hash".into()]) {
        assert_eq!(read_key(&mut client, &key), read_key(&mut other, &key), "{key}");
    }
    let [a, b] = ["{two}a", "{two}b"].map(|key| other.retry(&["GET", key]));
    assert_eq!(a, b, "the backup has half of an MSET");
    assert!(a.text().parse::<u64>().unwrap() >= known, "{a:?} is older than {known}");

    let refused = flaredb(&["restore", "--at", &at, file]).unwrap_err();
    assert!(refused.contains("--replace"), "{refused}");
    other.run(&["SET", "hash", "in the way"]);
    other.run(&["SET", "kept", "yes"]);
    flaredb(&["restore", "--replace", "--at", &at, file]).unwrap();
    assert_eq!(read_key(&mut client, "hash"), read_key(&mut other, "hash"));
    assert_eq!(other.retry(&["GET", "kept"]), Reply::Text("yes".into()));

    // Redis allows longer values than FlareDB. Skipping one must not lose the keys after it.
    let mut dump = Writer::new(Vec::new(), 0).unwrap();
    dump.string(b"longest", &vec![b'v'; 17 << 20], None).unwrap();
    dump.string(b"after it", b"v", None).unwrap();
    fs::write(file, dump.finish().unwrap()).unwrap();
    let refused = flaredb(&["restore", "--replace", "--at", &at, file]).unwrap_err();
    assert!(refused.contains("longest"), "{refused}");
    assert_eq!(other.retry(&["GET", "after it"]), Reply::Nil);
    flaredb(&["restore", "--replace", "--skip-unsupported", "--at", &at, file]).unwrap();
    assert_eq!(other.retry(&["GET", "after it"]), Reply::Text("v".into()));
}

#[test]
fn keys_are_in_the_way_also_while_nobody_leads_them() {
    let dir = temp_dir();
    let file = dir.path().join("backup.rdb");
    let mut dump = Writer::new(Vec::new(), 0).unwrap();
    dump.string(b"kept", b"no", None).unwrap();
    fs::write(&file, dump.finish().unwrap()).unwrap();
    let mut cluster = Cluster::start_small("led");
    ClusterClient::new(&cluster.layout.clients).run(&["SET", "kept", "yes"]);
    let counts =
        |node: &usize| ask(cluster.client(*node), &["DBSIZE"]).unwrap() != Reply::Integer(0);
    let leader = (1..=3).find(counts).unwrap();
    cluster.kill(leader);
    let at = cluster.client(leader % 3 + 1).to_string();
    let refused = flaredb(&["restore", "--at", &at, file.to_str().unwrap()]).unwrap_err();
    assert!(refused.contains("--replace"), "{refused}");
}

#[test]
fn what_was_acknowledged_is_in_the_folders_of_two_nodes_of_three() {
    let dir = temp_dir();
    let file = dir.path().join("rest.rdb");
    let file = file.to_str().unwrap();
    let mut lost = Cluster::start_small("lost");
    let mut client = ClusterClient::new(&lost.layout.clients);
    fill(&mut client);
    // Deleted keys stay deleted, whatever older snapshots hold.
    client.run(&["DEL", "string-2"]);
    let keys: Vec<_> = (0..STRINGS).map(|n| format!("string-{n}")).chain(["hash".into()]).collect();
    let before: Vec<_> = keys.iter().map(|key| read_key(&mut client, key)).collect();
    let data = [1, 3].map(|node| lost.data(node).to_str().unwrap().to_owned());
    let running = flaredb(&["salvage", file, &data[0]]).unwrap_err();
    assert!(running.contains("in use"), "{running}");
    lost.kill_all();
    let error = flaredb(&["salvage", file, dir.path().to_str().unwrap()]).unwrap_err();
    assert!(error.contains("not a data directory"), "{error}");
    flaredb(&["salvage", file, &data[0], &data[1]]).unwrap();

    let to = Cluster::start("found");
    flaredb(&["restore", "--at", &to.client(1).to_string(), file]).unwrap();
    let mut other = ClusterClient::new(&to.layout.clients);
    for (key, before) in keys.iter().zip(before) {
        assert_eq!(read_key(&mut other, key), before, "{key}");
    }
    // The salvage leaves the directories unchanged, so the nodes start again.
    lost.restart_all();
    assert_eq!(client.retry(&["GET", "string-2"]), Reply::Nil);
}
