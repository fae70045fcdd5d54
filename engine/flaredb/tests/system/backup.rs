//! A cluster is saved while it works and a node of it dies, and restored into another one.

mod handoffs;
mod memory;

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use flaredb::rdb::Writer;
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::client::{ClusterClient, Fate};
use crate::support::cluster::{Cluster, flaredb};
use crate::support::node::ask;
use crate::support::resp::Reply;

const STRINGS: usize = 500;
const FIELDS: usize = 4000;

fn done(client: &mut ClusterClient, words: &[&str]) {
    let fate = client.call(words, TIMEOUT);
    assert!(matches!(fate, Fate::Done(_)), "{words:?}: {fate:?}");
}

fn fill(client: &mut ClusterClient) {
    // These bytes say something else where answers of a group begin with them.
    let long = "!?".repeat(50_000);
    for n in 0..STRINGS {
        let key = format!("string-{n}");
        match n % 10 {
            0 => done(client, &["SET", &key, &long, "PXAT", "4102444800123"]),
            1 => done(client, &["SET", &key, "", "PX", "1"]),
            _ => done(client, &["SET", &key, &format!("{n}\r\n\0")]),
        }
    }
    for n in 0..FIELDS / 100 {
        let pairs: Vec<_> =
            (n * 100..(n + 1) * 100).flat_map(|f| [format!("f{f}"), "v".repeat(f)]).collect();
        let mut words = vec!["HSET", "hash"];
        words.extend(pairs.iter().map(String::as_str));
        done(client, &words);
    }
    done(client, &["PEXPIREAT", "hash", "4102444800456"]);
    done(client, &["HPEXPIREAT", "hash", "4102444800007", "FIELDS", "2", "f1", "f3000"]);
}

/// All that one key is.
fn all_of(client: &mut ClusterClient, key: &str) -> Vec<Reply> {
    let value = if key == "hash" { "HGETALL" } else { "GET" };
    let mut value = client.read(&[value, key], TIMEOUT);
    if let Reply::List(items) = &mut value {
        let mut pairs: Vec<_> = items.chunks(2).map(<[Reply]>::to_vec).collect();
        pairs.sort_by_key(|pair| pair[0].text().to_owned());
        *items = pairs.concat();
    }
    let mut all = vec![value, client.read(&["PEXPIRETIME", key], TIMEOUT)];
    if key == "hash" {
        let fields = ["HPEXPIRETIME", key, "FIELDS", "3", "f1", "f2", "f3000"];
        all.push(client.read(&fields, TIMEOUT));
    }
    all
}

#[test]
fn what_was_acknowledged_is_in_the_backup_and_comes_back_elsewhere() {
    let folder = temp_dir();
    let file = folder.path().join("backup.rdb");
    let file = file.to_str().unwrap();
    let mut from = Cluster::start_small("saved");
    let mut client = ClusterClient::new(&from.layout.clients);
    fill(&mut client);

    // Two keys of one group are always set together, and more and more of them while it is saved.
    let (count, end) = (AtomicU64::new(0), AtomicBool::new(false));
    let nodes = from.layout.clients.clone();
    let (at, victim) = (from.client(1).to_string(), 2);
    let known = thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = ClusterClient::new(&nodes);
            while !end.load(Ordering::Relaxed) {
                let next = (count.load(Ordering::Relaxed) + 1).to_string();
                // Whoever does not know its fate sets it again: that changes nothing.
                if let Fate::Done(_) =
                    client.call(&["MSET", "{two}a", &next, "{two}b", &next], TIMEOUT)
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        wait_for("some writes succeed", || count.load(Ordering::Relaxed) >= 50);
        let known = count.load(Ordering::Relaxed);
        let saved = scope.spawn(|| flaredb(&["backup", "--patience", "60s", "--at", &at, file]));
        thread::sleep(Duration::from_millis(50));
        from.kill(victim);
        let said = saved.join().unwrap();
        end.store(true, Ordering::Relaxed);
        said.unwrap();
        known
    });

    let mut to = Cluster::prepare("restored");
    to.layout.groups = 4;
    to.start_all();
    let at = to.client(3).to_string();
    flaredb(&["restore", "--at", &at, file]).unwrap();
    let mut other = ClusterClient::new(&to.layout.clients);
    let strings = (0..STRINGS).map(|n| format!("string-{n}"));
    for key in strings.chain(["hash".into()]) {
        assert_eq!(all_of(&mut client, &key), all_of(&mut other, &key), "{key}");
    }
    let [a, b] = ["{two}a", "{two}b"].map(|key| other.read(&["GET", key], TIMEOUT));
    assert_eq!(a, b, "one write was divided");
    assert!(a.text().parse::<u64>().unwrap() >= known, "{a:?} is older than {known}");

    let refused = flaredb(&["restore", "--at", &at, file]).unwrap_err();
    assert!(refused.contains("--replace"), "{refused}");
    done(&mut other, &["SET", "hash", "in the way"]);
    done(&mut other, &["SET", "kept", "yes"]);
    flaredb(&["restore", "--replace", "--at", &at, file]).unwrap();
    assert_eq!(all_of(&mut client, "hash"), all_of(&mut other, "hash"));
    assert_eq!(other.read(&["GET", "kept"], TIMEOUT), Reply::Text("yes".into()));

    // Redis takes longer values than the nodes do: what comes after one is restored all the same.
    let mut dump = Writer::new(Vec::new(), 0).unwrap();
    dump.string(b"longest", &vec![b'v'; 17 << 20], None).unwrap();
    dump.string(b"after it", b"v", None).unwrap();
    fs::write(file, dump.finish().unwrap()).unwrap();
    let refused = flaredb(&["restore", "--replace", "--at", &at, file]).unwrap_err();
    assert!(refused.contains("longest"), "{refused}");
    assert_eq!(other.read(&["GET", "after it"], TIMEOUT), Reply::Nil);
    flaredb(&["restore", "--replace", "--skip-unsupported", "--at", &at, file]).unwrap();
    assert_eq!(other.read(&["GET", "after it"], TIMEOUT), Reply::Text("v".into()));
}

#[test]
fn keys_are_in_the_way_also_while_nobody_leads_them() {
    let folder = temp_dir();
    let file = folder.path().join("backup.rdb");
    let mut dump = Writer::new(Vec::new(), 0).unwrap();
    dump.string(b"kept", b"no", None).unwrap();
    fs::write(&file, dump.finish().unwrap()).unwrap();
    let mut cluster = Cluster::start_small("led");
    done(&mut ClusterClient::new(&cluster.layout.clients), &["SET", "kept", "yes"]);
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
    let folder = temp_dir();
    let file = folder.path().join("rest.rdb");
    let file = file.to_str().unwrap();
    let mut lost = Cluster::start_small("lost");
    let mut client = ClusterClient::new(&lost.layout.clients);
    fill(&mut client);
    // Deleted keys stay deleted, whatever older snapshots hold.
    done(&mut client, &["DEL", "string-2"]);
    let keys: Vec<_> = (0..STRINGS).map(|n| format!("string-{n}")).chain(["hash".into()]).collect();
    let before: Vec<_> = keys.iter().map(|key| all_of(&mut client, key)).collect();
    let data = [1, 3].map(|node| lost.data(node).to_str().unwrap().to_owned());
    let running = flaredb(&["salvage", file, &data[0]]).unwrap_err();
    assert!(running.contains("in use"), "{running}");
    (1..=3).for_each(|node| lost.kill(node));
    let stranger = flaredb(&["salvage", file, folder.path().to_str().unwrap()]).unwrap_err();
    assert!(stranger.contains("not a data directory"), "{stranger}");
    flaredb(&["salvage", file, &data[0], &data[1]]).unwrap();

    let to = Cluster::start("found");
    flaredb(&["restore", "--at", &to.client(1).to_string(), file]).unwrap();
    let mut other = ClusterClient::new(&to.layout.clients);
    for (key, before) in keys.iter().zip(before) {
        assert_eq!(all_of(&mut other, key), before, "{key}");
    }
    // The folders are as they were: their nodes start again.
    lost.restart_all();
    assert_eq!(client.read(&["GET", "string-2"], TIMEOUT), Reply::Nil);
}
