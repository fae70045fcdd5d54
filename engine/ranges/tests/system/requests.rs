//! The guarantees and the errors of the client.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use ranges::{
    Bytes, Client, Config, Error, Failure, KEY_BYTES_MAX, KeyRange, Node, REQUEST_BYTES_MAX,
    RequestId, Rows, Service, TestCluster, VALUE_BYTES_MAX,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::wait::wait_for;

use self::Command::{Add, Double, Fill, LoadAsText, Panic, Store, Undecodable};

struct Counters<const VERSION: u8 = 0>;

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Add(i64),
    /// Writes this many rows of this size.
    Fill(u32, usize),
    Store(Bytes),
    Panic,
    LoadAsText,
    Undecodable(#[serde(skip_deserializing)] u8, u8),
    /// Since version 1.
    Double,
}

impl<const VERSION: u8> Service for Counters<VERSION> {
    type Command = Command;
    type Query = ();
    type Reply = u64;
    type Error = ();

    const VERSION: u8 = VERSION;

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<u64, ()> {
        let mut count = self.read(key, (), rows)?;
        // A failure must undo this.
        rows.store("count", &u64::MAX);
        match command {
            Add(change) => count = count.checked_add_signed(change).ok_or(())?,
            Fill(n, bytes) => (0..n).for_each(|row| rows.put(row.to_be_bytes(), vec![0; bytes])),
            Store(value) => rows.put("value", value),
            LoadAsText => _ = rows.load::<String>("count"),
            Double if VERSION > 0 => count *= 2,
            Panic | Undecodable(..) | Double => panic!("a bug in the service"),
        }
        rows.store("count", &count);
        Ok(count)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, ()> {
        Ok(rows.load("count").unwrap_or(0))
    }

    fn command_version(command: &Command) -> u8 {
        matches!(command, Double).into()
    }
}

/// Three nodes, with the keys `a` and `z` in different ranges.
fn start() -> (TempDir, TestCluster<Counters>) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::new(dir.path(), 3, Counters).unwrap();
    cluster.split_at("m").unwrap();
    (dir, cluster)
}

fn counts(client: &Client<Counters>) -> Vec<u64> {
    client.read_many([("a", ()), ("z", ())]).wait().unwrap()
}

#[test]
fn with_leases_every_node_serves_current_reads_and_scans() {
    let dir = tempfile::tempdir().unwrap();
    let with_leases = |config: &mut Config| config.read_leases = true;
    let cluster = TestCluster::with_config(dir.path(), 3, Counters::<0>, with_leases).unwrap();
    cluster.split_at("m").unwrap();
    for node in 1..=3 {
        let (reader, writer) = (cluster.client(node), cluster.client(node % 3 + 1));
        let local_reads = || cluster.engine(node).view().shards()[0].leases().local_reads.read();
        wait_for("local reads of both ranges", || {
            // The reply may precede the end of the lock on `a`.
            let written = writer.write_many([("a", Add(1)), ("z", Add(1))]).wait().unwrap();
            let before = local_reads();
            assert_eq!(written, ["a", "z"].map(|key| reader.read(key, ()).wait().unwrap()));
            let page = reader.scan(KeyRange::all(), (), 10).wait().unwrap();
            assert_eq!(written, Vec::from_iter(page.items.iter().map(|(_, count)| *count)));
            local_reads() >= before + 4
        });
    }
}

#[test]
fn a_bad_request_fails_alone_and_changes_nothing() {
    let (_dir, cluster) = start();
    let client = cluster.client(1);
    for (command, message) in [
        (Panic, "the service panicked: a bug in the service"),
        (Undecodable(1, 2), "failed to decode the command"),
        (LoadAsText, "failed to decode the row"),
        (Fill(1, VALUE_BYTES_MAX + 1), "a value has 2097153 bytes, and the limit is 2097152"),
        (Fill(u32::MAX, 1 << 20), "the set of written rows has"),
        (Store(vec![0; REQUEST_BYTES_MAX].into()), "the request has"),
        (Double, "`Service::VERSION` is 0"),
        (Add(-1), "the service rejected the request"),
    ] {
        let failing = [
            client.write_many([("a", command.clone())]),
            client.write_many([("a", Add(1)), ("z", command.clone())]),
            client.write_many([("z", Add(1)), ("a", command)]),
        ];
        client.write("b", Add(1)).wait().unwrap();
        for error in failing.map(|pending| pending.wait().unwrap_err()) {
            assert!(error.to_string().contains(message), "{error}");
            assert!(!error.may_have_been_applied());
        }
    }
    let error = client.read([0; KEY_BYTES_MAX + 1], ()).wait().unwrap_err();
    assert!(error.to_string().starts_with("a key has 4097 bytes"), "{error}");
    assert_eq!(serde_json::from_value(serde_json::to_value(&error).unwrap()).ok(), Some(error));
    assert_eq!(client.scan(.., (), 10).wait().unwrap().items, [("b".into(), 8)]);

    let largest = ([0; KEY_BYTES_MAX], Store(vec![1; VALUE_BYTES_MAX].into()));
    assert_eq!(client.write_many([largest, ([255; KEY_BYTES_MAX], Add(1))]).wait(), Ok(vec![0, 1]));
}

#[test]
fn a_request_id_has_one_outcome_on_all_nodes_and_after_a_split() {
    let (_dir, cluster) = start();
    let transfer =
        |node, id| cluster.client(node).write_many_with_id(id, [("z", Add(5)), ("a", Add(-5))]);
    let [early, late, deposit] = [(); 3].map(|()| RequestId::random());
    let rejected = Err(Error::Rejected { position: 1, error: () });
    assert_eq!(transfer(1, early).wait(), rejected);
    for key in ["a", "z"] {
        let id = deposit.to_string().parse().unwrap();
        assert_eq!(cluster.client(2).write_with_id(id, "a", Add(7)).wait(), Ok(7));
        assert_eq!(transfer(3, early).wait(), rejected);
        for concurrent in [1, 2, 3].map(|node| transfer(node, late)) {
            assert_eq!(concurrent.wait(), Ok(vec![5, 2]));
        }
        cluster.split_at(key).unwrap();
    }
    assert_eq!(transfer(2, late).wait(), Ok(vec![5, 2]));
    let client = cluster.client(1);
    let reused = client.write_many_with_id(late, [("z", Add(5)), ("b", Add(1))]);
    for invalid in [reused.wait(), transfer(1, RequestId::new(u64::MAX, 1)).wait()] {
        assert!(matches!(invalid, Err(Error::Failed(Failure::InvalidId(_)))), "{invalid:?}");
    }
    assert_eq!(transfer(1, RequestId::new(1000, 1)).wait(), Err(Failure::Expired.into()));

    // Further IDs make the range delete the old one's receipt.
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let old = RequestId::new(now_ms - 601_000, 1);
    wait_for("the receipt to expire", || {
        let others = [(); 64].map(|()| client.write_with_id(RequestId::random(), "a", Add(0)));
        others.into_iter().for_each(|other| assert!(other.wait().is_ok()));
        client.write_with_id(old, "a", Add(1)).wait() == Err(Failure::Expired.into())
    });
    assert_eq!(counts(&client), [3, 5]);
}

#[test]
fn a_scan_returns_each_key_once_across_ranges_and_pages() {
    let (_dir, cluster) = start();
    ["c", "d"].into_iter().for_each(|key| cluster.split_at(key).unwrap());
    let client = cluster.client(2);
    let keys: [&[u8]; 8] = [b"", b"\0", b"a", b"a\0", b"a\xff", b"m", b"z", b"\xff\xff"];
    client.write_many((0..).zip(keys).map(|(n, key)| (key, Fill(3 * n, 1)))).wait().unwrap();
    let scan = |range: KeyRange, limit| {
        let (mut rest, mut found) = (Some(range), Vec::new());
        while let Some(range) = rest {
            let page = client.scan(range, (), limit).wait().unwrap();
            assert!(page.items.len() == limit || page.items.len() < limit && page.rest.is_none());
            found.extend(page.items.into_iter().map(|(key, _)| key));
            rest = page.rest;
        }
        found
    };
    assert!(matches!(client.scan(.., (), 0).wait(), Err(Error::Failed(Failure::Malformed(_)))));
    for limit in [1, 3, usize::MAX] {
        assert_eq!(scan(KeyRange::all(), limit), keys);
        assert_eq!(scan(KeyRange::prefix("a"), limit), keys[2..5]);
        assert_eq!(scan(KeyRange::prefix([255]), limit), keys[7..]);
        assert_eq!(scan(("a\0".."z").into(), limit), keys[3..6]);
        assert_eq!(scan(("z".."a").into(), limit), keys[..0]);
    }
}

#[test]
fn every_kind_of_request_is_served_among_impatient_transfers() {
    let (_dir, mut cluster) = start();
    cluster.set_round_trip(Duration::from_millis(2));
    let (is_over, [applied, in_doubt]) = (AtomicBool::new(false), [0, 0].map(AtomicU64::new));
    let add_to_both = |client: &Client<Counters>| {
        match client.write_many([("a", Add(1)), ("z", Add(1))]).wait() {
            Ok(counts) => assert_eq!(counts[0], counts[1]),
            Err(error) => {
                in_doubt.fetch_add(error.may_have_been_applied().into(), Relaxed);
                return Err(error);
            }
        }
        Ok(applied.fetch_add(1, Relaxed))
    };
    let patient = cluster.client(3);
    thread::scope(|scope| {
        for worker in 0..150 {
            let client = cluster.client(1 + worker % 3).with_timeout(Duration::from_millis(300));
            let (is_over, stopped) = (&is_over, Err(Failure::Stopped.into()));
            scope.spawn(move || while !is_over.load(Relaxed) && add_to_both(&client) != stopped {});
        }
        let served = scope.spawn(|| {
            for round in 0..3 {
                add_to_both(&patient).unwrap();
                let (written, both) =
                    (patient.write("a", Add(0)).wait().unwrap(), counts(&patient));
                assert!(written <= both[0] && both[0] == both[1], "{written}, {both:?}");
                let scanned = patient.scan(.., (), 9).wait().unwrap().items;
                assert!(scanned.len() == 2 && scanned[0].1 >= both[0], "{scanned:?}");
                match round {
                    0 => cluster.split_at("a").unwrap(),
                    _ => cluster.kill(1),
                }
            }
        });
        let served = served.join();
        is_over.store(true, Relaxed);
        served.unwrap();
    });
    let (counts, applied, in_doubt) =
        (counts(&patient), applied.into_inner(), in_doubt.into_inner());
    println!("{applied} transfers were acknowledged, and {in_doubt} are in doubt");
    assert!(counts[0] == counts[1] && (applied..=applied + in_doubt).contains(&counts[0]));
}

#[test]
fn requests_end_on_a_shard_under_overload_and_after_a_stop() {
    let (_dir, mut cluster) = start();
    let (client, on_shard) = (cluster.client(1), cluster.client(1));
    let task = cluster.engine(1).spawn_on(0, move |_| async move {
        (on_shard.write("a", Add(1)).await, on_shard.read("a", ()).wait())
    });
    assert_eq!(task.unwrap().wait().unwrap(), (Ok(1), Err(Failure::WouldBlock.into())));

    cluster.partition(&[1]);
    let hasty = client.with_timeout(Duration::from_millis(50));
    assert!(matches!(hasty.read("a", ()).wait(), Err(Error::Failed(Failure::Unavailable(_)))));
    let large = Store(vec![0; VALUE_BYTES_MAX].into());
    let mut queued = Vec::from_iter((0..40).map(|_| client.write("z", large.clone())));
    assert_eq!(queued.pop().unwrap().wait(), Err(Failure::Overloaded.into()));
    cluster.kill(1);
    assert!(queued.into_iter().all(|pending| pending.wait().is_err()));
    assert_eq!(client.write("a", Add(1)).wait(), Err(Failure::Stopped.into()));
}

#[test]
fn a_new_command_is_refused_until_the_last_node_is_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = [1, 2, 3].map(|id| (id, test_support::ports::address()));
    let config = |id| {
        let mut config = Config::new(id, dir.path().join(id.to_string()), addresses);
        config.cores = 1;
        config
    };
    let old = [1, 2, 3].map(|id| Node::start(config(id), Counters::<0>).unwrap());
    old.iter().for_each(|node| assert!(node.client().write("a", Add(1)).wait().is_ok()));
    let mut new: Vec<Node<Counters<1>>> = Vec::new();
    for (id, node) in (1..).zip(old) {
        if let Some(client) = new.last().map(Node::client) {
            let (refused, known) = (client.write("a", Double), client.write("a", Add(1)));
            assert!(matches!(refused.wait(), Err(Error::Failed(Failure::TooNew(_)))));
            known.wait().unwrap();
        }
        node.shutdown();
        new.push(Node::start(config(id), Counters).unwrap());
    }
    assert_eq!(wait_for("the new command", || new[0].client().write("a", Double).wait().ok()), 10);
    let nodes = new[0].admin().status().unwrap().nodes;
    assert!(nodes.iter().all(|node| node.service_version == Some(1)), "{nodes:?}");

    wait_for("equal replicas", || new[0].admin().check().unwrap()[0].is_ok());
    new.remove(0).shutdown();
    let error = Node::start(config(1), Counters::<0>).unwrap_err().to_string();
    assert!(error.contains("need `Service::VERSION` 1, but this program has 0"), "{error}");
}

#[test]
fn a_request_that_waits_for_a_dead_range_releases_its_other_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::with_config(dir.path(), 3, Counters::<0>, |config| {
        config.placement.enabled = false;
        config.election_timeout_ms = 300;
    })
    .unwrap();
    cluster.split_at("m").unwrap();
    let client = cluster.client(1).with_timeout(Duration::from_secs(600));
    client.write_many([("a", Add(1)), ("z", Add(1))]).wait().unwrap();
    let engine = cluster.engine(1).client();
    let last = engine.view().groups().last().unwrap().id;
    let admin = engine.cluster_admin(Duration::from_secs(60));
    admin.change_replicas(last, None, Some(engine::NodeId(2))).unwrap();
    cluster.kill(3);
    wait_for("the range to lose its leader", || engine.view().leader(last).is_none());

    let waiting = [(); 8].map(|()| client.write_many([("a", Add(1)), ("z", Add(1))]));
    assert_eq!(cluster.client(1).write("a", Add(10)).wait(), Ok(11));
    cluster.start(3).unwrap();
    waiting.into_iter().for_each(|pending| assert!(pending.wait().is_ok()));
    assert_eq!(counts(&client), [19, 9]);
}

#[test]
fn the_locks_of_a_dead_node_end_without_a_request() {
    use ranges::bare::{FIRST_RANGE, RangeInfo};

    let (_dir, mut cluster) = start();
    let engine = cluster.engine(2).client();
    let locks = || {
        let reply = engine.read_stale(FIRST_RANGE, RangeInfo::query()).wait().unwrap();
        RangeInfo::decode(&reply).unwrap().locks
    };
    cluster.set_round_trip(Duration::from_millis(300));
    let _pending = [(); 9].map(|()| cluster.client(1).write_many([("a", Add(1)), ("z", Add(1))]));
    wait_for("a lock", || locks() == 1);
    cluster.kill(1);
    cluster.set_round_trip(Duration::ZERO);
    wait_for("the lock to end", || locks() == 0);
    let counts = counts(&cluster.client(2));
    assert_eq!(counts[0], counts[1]);
}
