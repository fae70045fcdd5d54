//! Every type of value in several databases, through a split, a restart, a lost disk, a flush, a
//! backup and a restore.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use test_support::resp::{Reply, connect, text};
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::StandaloneClient;
use crate::support::cluster::Cluster;
use crate::support::tools::flaredb;

const CLIENTS: u64 = 8;
const DATABASES: u64 = 3;
/// The items of one pipeline.
const BATCH: u64 = 20;

/// Adds some items to all keys of a database. It can be repeated.
fn writes(database: u64, first: u64) -> Vec<String> {
    let mut lines = vec![format!("SELECT {database}")];
    for n in first..first + BATCH {
        lines.extend([
            format!("SETBIT bits {} 1", 3 * n + database),
            format!("PFADD visitors {database}:{n}"),
            format!("GEOADD places {}.{n:07} 40 {n}", 10 + database),
            format!("MSETEX 2 weight:{n} -{n} name:{n} {database} EX 100000"),
            format!("HSET row:{n} z 1 a 2 m 3"),
        ]);
    }
    lines
}

/// Checks that a database has `items` items, and returns the replies that should never change.
fn check(addr: SocketAddr, database: u64, items: u64) -> Vec<Reply> {
    let mut connection = connect(addr);
    let mut ask = |line: &str| connection.run(line);
    ask(&format!("SELECT {database}"));
    let (count, last) = (Reply::Integer(items as i64), items - 1);
    assert_eq!(ask("DBSIZE"), Reply::Integer(3 * items as i64 + 3));
    assert_eq!(ask("KEYS row:*").list().len() as u64, items);
    assert_eq!(ask("BITCOUNT bits"), count);
    assert_eq!(ask("BITPOS bits 1"), Reply::Integer(database as i64));
    assert_eq!(ask("GEOSEARCHSTORE near places FROMMEMBER 0 BYRADIUS 50 km"), count);
    assert_eq!(ask("DEL near"), Reply::Integer(1));
    let first = Reply::List(vec![text(&last.to_string()), text(&database.to_string())]);
    assert_eq!(ask("SORT places BY weight:* LIMIT 0 1 GET # GET name:*"), first);
    assert_eq!(ask(&format!("HKEYS row:{last}")), Reply::List(["z", "a", "m"].map(text).into()));
    let visitors = ask("PFCOUNT visitors");
    assert!(visitors.integer().abs_diff(items as i64) <= items / 20, "{visitors:?} of {items}");
    vec![visitors, ask("GEOPOS places 0 7"), ask("EXPIRETIME name:1")]
}

#[test]
fn databases_stay_apart_through_faults_a_flush_and_a_restore() {
    let rounds = scaled(2);
    let mut cluster = Cluster::start_standalone("databases");
    let (nodes, done) = (cluster.layout.standalone.clone(), &AtomicU64::new(0));
    let client = |node| StandaloneClient::new(&nodes, node, &["TRYAGAIN"]);
    let (items, total) = (CLIENTS * rounds * BATCH, CLIENTS * rounds);
    thread::scope(|scope| {
        for me in 0..CLIENTS {
            let mut client = client(me as usize);
            scope.spawn(move || {
                for first in (0..rounds).map(|round| (round * CLIENTS + me) * BATCH) {
                    (0..DATABASES).for_each(|database| _ = client.retry(&writes(database, first)));
                    done.fetch_add(1, SeqCst);
                }
            });
        }
        let reach = |count| wait_for("progress", || done.load(SeqCst) >= count);
        cluster.admin(1, "group split 2").unwrap();
        reach(total / 4);
        cluster.kill(1);
        cluster.start_node(1);
        reach(total / 2);
    });
    cluster.wait_until_ready();
    cluster.wipe(2);
    cluster.start_with(2, &["--on-wal-corruption", "repair"]);
    wait_for("node 2 is repaired", || cluster.admin(1, "check").is_ok());

    let replies = [0, 2].map(|database| check(nodes[1], database, items));
    thread::scope(|scope| {
        scope.spawn(|| client(2).retry(&["SELECT 1".into(), "FLUSHDB".into()]));
        cluster.admin(1, "group split 3").unwrap();
    });
    let size = client(0).retry(&["SELECT 1".into(), "DBSIZE".into()]).remove(1);
    assert_eq!(size, Reply::Integer(0));
    let verdict = cluster.admin(1, "check").unwrap();
    assert!(verdict.contains("no differences"), "{verdict}");

    let directory = temp_dir();
    let file = directory.path().join("all.rdb");
    let (file, at) = (file.to_str().unwrap(), cluster.client(1).to_string());
    flaredb(&["backup", file, "--at", &at]).unwrap();
    assert_eq!(connect(cluster.standalone_addr(1)).run("FLUSHDB"), text("OK"));
    let refusal = flaredb(&["restore", file, "--at", &at]).unwrap_err();
    assert!(refusal.contains("--replace"), "database 2 has keys: {refusal}");
    assert_eq!(connect(nodes[0]).run("FLUSHALL"), text("OK"));
    flaredb(&["restore", file, "--at", &at]).unwrap();
    assert_eq!([0, 2].map(|database| check(nodes[2], database, items)), replies);
    println!("{items} items in each of {DATABASES} databases; {}", verdict.lines().last().unwrap());
}
