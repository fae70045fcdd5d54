//! Deleted data frees its space, and deletions work at any size.

use std::fs::{self, File};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use ranges::kv::{Command, Get, KeyValue};
use ranges::storage::{DiskStorage, Storage};
use ranges::{Admin, Config, Failure, KeyRange, Node, RequestId, Rows, Service, TestCluster};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use test_support::disks::{Disk, Format};
use test_support::settings::{Rng, scaled};
use test_support::temp_dir;
use test_support::wait::wait_for;

const SEGMENT_BYTES: u64 = 16 << 20;

/// Returns bytes that do not compress.
fn noise(bytes: usize) -> Vec<u8> {
    let mut rng = Rng::new(1);
    (0..bytes / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

fn range_bytes(admin: &Admin) -> u64 {
    admin.status().unwrap().ranges.iter().map(|range| range.bytes).sum()
}

fn database_bytes<S: Service>(node: &Node<S>) -> u64 {
    let page = node.prometheus("node");
    page.lines().find_map(|line| line.strip_prefix("node_database_bytes ")?.parse().ok()).unwrap()
}

fn start<S: Service>(dir: &Path, service: S) -> Node<S> {
    let mut config = Config::new(1, dir, [(1, ([127, 0, 0, 1], 0).into())]);
    config.cores = 1;
    // The WAL soon reaches its final size, and then leaves freed space to the database.
    let builder = Node::builder(config, service).engine_config(|engine| {
        (engine.segment_bytes, engine.snapshot_log_bytes) = (SEGMENT_BYTES, 8 << 20);
        engine.log_space_bytes_max = 64 << 20;
    });
    builder.start().unwrap()
}

#[test]
fn writes_resume_on_a_full_disk_once_the_oldest_fifth_is_deleted() {
    delete_on_full_disk(u64::to_be_bytes);
}

#[test]
fn writes_resume_on_a_full_disk_once_scattered_keys_are_deleted() {
    delete_on_full_disk(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
}

fn delete_on_full_disk(key: fn(u64) -> [u8; 8]) {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 512 << 20) else { return };
    let node = start(&disk.path().join("data"), KeyValue);
    let (client, value) = (node.client(), ranges::Bytes::from(noise(64 << 10)));
    let put = |first: u64| {
        client
            .write_many((first..first + 16).map(|it| (key(it), Command::Put(value.clone()))))
            .wait()
    };
    let mut written = 0;
    while put(written) != Err(Failure::DiskFull.into()) {
        written += 16;
    }
    assert!(written > 3000, "the disk is full after {written} values");
    wait_for("the deletion", || {
        client.write_many((0..written / 5).map(|it| (key(it), Command::Delete))).wait()
    });
    for first in (written..written + written / 10).step_by(16) {
        wait_for("a write", || put(first));
    }
    assert_eq!(client.get(key(written / 5)).wait().unwrap(), Some(value.clone()));
}

/// Starts a node whose ranges checkpoint as rarely as by default, and stores this many MiB.
fn load(dir: &Path, mib: u8) -> Node<KeyValue> {
    let mut config = Config::new(1, dir, [(1, ([127, 0, 0, 1], 0).into())]);
    config.cores = 1;
    let builder = Node::builder(config, KeyValue);
    let node =
        builder.engine_config(|engine| engine.segment_bytes = SEGMENT_BYTES).start().unwrap();
    // It takes room in the WAL, but compresses in the database.
    (0..mib).for_each(|key| drop(node.client().put([key], vec![key; 1 << 20]).wait().unwrap()));
    node
}

fn wal_segments(dir: &Path) -> usize {
    let files = fs::read_dir(dir.join("core-000/wal")).unwrap();
    files
        .filter_map(|file| file.ok()?.metadata().ok())
        .filter(|it| it.len() == SEGMENT_BYTES)
        .count()
}

#[test]
fn an_idle_wal_shrinks() {
    let dir = temp_dir();
    let node = load(dir.path(), 120);
    // Less than a segment of log can lie in two. There are three spares, and two files to reuse.
    wait_for("the WAL to shrink", || match wal_segments(dir.path()) {
        1..=7 => Ok(()),
        segments => Err(segments),
    });
    drop(node);
    let node = load(dir.path(), 0);
    assert_eq!(node.client().get([119]).wait(), Ok(Some(vec![119; 1 << 20].into())));
    node.client().put("next", "value").wait().unwrap();
}

#[test]
fn writes_resume_after_another_program_has_filled_the_disk() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 512 << 20) else { return };
    let node = load(&disk.path().join("data"), 120);
    let (client, other) = (node.client(), File::create(disk.path().join("other")).unwrap());
    // This takes all blocks at once. A slow writer would also take those that the WAL releases.
    assert_eq!(fallocate(&other, FallocateFlags::empty(), 0, 1 << 30), Err(Errno::NOSPC));
    wait_for("the deletion", || client.delete_keys(..).wait());
    wait_for("a write", || client.put("next", "value").wait());
    assert_eq!(client.scan(.., Get, 2).wait().unwrap().items.len(), 1);
}

#[test]
fn large_deleted_values_beside_small_rows_return_their_space() {
    let dir = temp_dir();
    let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
    let (key, value) = (|number: u32| number.to_be_bytes().to_vec(), noise(1 << 20));
    storage.write((0..50_000).map(|it| (key(2 * it), Some(key(it)))).collect()).unwrap();
    let count: u32 = scaled(100);
    let large = || (0..count).map(|number| key(100_000 / count / 2 * 2 * number + 1));
    large().for_each(|key| storage.write(vec![(key, Some(value.clone()))]).unwrap());
    storage.sync().unwrap();
    assert!(storage.disk_bytes().unwrap() > u64::from(count) << 20);
    storage.write(large().map(|key| (key, None)).collect()).and_then(|()| storage.sync()).unwrap();
    wait_for("the files to shrink", || storage.disk_bytes().unwrap() < 2 << 20);
    assert_eq!(storage.snapshot().unwrap().range(&[0], &[255]).count(), 50_000);
}

/// Returns the bytes that this thread has read from files.
fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).unwrap()
}

/// Without a cache, a pop reads every block that it passes over.
#[test]
fn the_cost_of_a_pop_does_not_grow_with_the_history_of_its_queue() {
    const QUEUED: u64 = 200;
    let (dir, value) = (temp_dir(), noise(2 << 10));
    let storage = DiskStorage::open(&dir, 256 << 20).unwrap();
    for number in 0..scaled(12_288_u32) {
        let key = format!("{}/{number}", ["a", "z"][number as usize % 2]);
        storage.write(vec![(key.into(), Some(value.clone()))]).unwrap();
    }
    storage.sync().unwrap();
    drop(storage);

    let storage = DiskStorage::open(&dir, 0).unwrap();
    let name = |number: u64| format!("message/{number:020}").into_bytes();
    let push = |number| (name(number), Some(vec![7; 20]));
    storage.write((0..QUEUED).map(push).collect()).unwrap();
    let mut numbers = 0..;
    let mut bytes_per_pop = |count: u64| {
        let before = bytes_read();
        for number in numbers.by_ref().take(count as usize) {
            let snapshot = storage.snapshot().unwrap();
            let (head, _) = snapshot.range(b"message/", b"message0").next().unwrap().unwrap();
            assert_eq!(head, name(number));
            storage.write(vec![(head, None), push(number + QUEUED)]).unwrap();
        }
        (bytes_read() - before) / count
    };
    let half = scaled(10_000);
    let (earlier, later) = (bytes_per_pop(half), bytes_per_pop(half));
    assert!(later < 32 << 10, "a pop reads {earlier} bytes, and then {later}");
}

#[test]
fn an_admin_reclaims_the_space_of_a_few_deletions() {
    let dir = temp_dir();
    let node = start(dir.path(), KeyValue);
    let (client, admin) = (node.client(), node.admin());
    (0..40_u8).for_each(|key| drop(client.put([key], noise(64 << 10)).wait().unwrap()));
    admin.reclaim_space().unwrap();
    wait_for("the flush", || database_bytes(&node) > 40 * (64 << 10));
    client.delete([7]).wait().unwrap();
    admin.reclaim_space().unwrap();
    wait_for("the rewrite", || database_bytes(&node) < 40 * (64 << 10));
}

#[test]
fn receipts_count_until_they_expire_without_a_write() {
    let dir = temp_dir();
    let (rounds, retention_ms): (u64, u64) = (scaled(1), 3600 + scaled(400));
    let adjust = move |config: &mut Config| {
        (config.request_timeout_ms, config.retention_ms) = (retention_ms, retention_ms);
    };
    let cluster = TestCluster::with_config(dir.path(), 1, KeyValue, adjust).unwrap();
    let (client, admin) = (cluster.client(1), cluster.admin(1));
    wait_for("the receipts to count", || {
        let delete = |key: u64| {
            client.write_with_id(RequestId::random(), key.to_be_bytes(), Command::Delete)
        };
        for first in (0..rounds).map(|round| 2000 * round) {
            let writes = Vec::from_iter((first..first + 2000).map(delete));
            writes.into_iter().for_each(|write| drop(write.wait()));
        }
        range_bytes(&admin) > rounds * 250_000
    });
    wait_for("the receipts to go", || range_bytes(&admin) <= 64 << 10);
}

/// The deletions of its rows, one by one, would exceed the limit of a request.
const FOLDER: &str = "folders/of/a/user/who/has/very/many/files/and/a/long/name";

/// Keeps numbered rows under each key. Every command replies with the number of the first row.
struct Folders;

#[derive(Serialize, Deserialize)]
enum Change {
    Add(std::ops::Range<u32>),
    ClearBelow(u32),
    /// Deletes all rows, and adds this one.
    Replace(u32),
    Reject,
}

impl Service for Folders {
    type Command = Change;
    type Query = ();
    type Reply = Option<u32>;
    type Error = ();

    fn apply(&self, key: &[u8], change: Change, rows: &mut Rows<'_>) -> Result<Option<u32>, ()> {
        match change {
            Change::Add(numbers) => numbers.for_each(|it| rows.put(it.to_be_bytes(), [0; 40])),
            Change::ClearBelow(number) => rows.clear(..number.to_be_bytes()),
            Change::Replace(number) => {
                rows.put("last", "it is cleared too");
                rows.clear(..);
                rows.put(number.to_be_bytes(), []);
                assert_eq!((rows.scan(..).count(), rows.get("last")), (1, None));
            }
            Change::Reject => return Err(()),
        }
        self.read(key, (), rows)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Option<u32>, ()> {
        Ok(rows.scan(..).next().map(|(name, _)| u32::from_be_bytes(name.try_into().unwrap())))
    }
}

#[test]
fn clearing_250_000_rows_is_atomic_with_its_request() {
    let dir = temp_dir();
    let mut cluster = TestCluster::new(dir.path(), 1, Folders).unwrap();
    cluster.split_at("m").unwrap();
    let client = cluster.client(1);
    for first in (0..250_000).step_by(10_000) {
        client.write(FOLDER, Change::Add(first..first + 10_000)).wait().unwrap();
    }
    client.write_many([("a", Change::Add(3..4)), ("g", Change::Add(4..5))]).wait().unwrap();
    client.write_many([(FOLDER, Change::Replace(9)), ("z", Change::Reject)]).wait().unwrap_err();
    assert_eq!(client.write(FOLDER, Change::ClearBelow(20_000)).wait(), Ok(Some(20_000)));
    let both = client.write_many([(FOLDER, Change::Replace(100_000)), ("z", Change::Add(1..2))]);
    assert_eq!(both.wait(), Ok(vec![Some(100_000), Some(1)]));
    assert_eq!(client.write(FOLDER, Change::ClearBelow(100_001)).wait(), Ok(None));
    cluster.stop(1);
    cluster.start(1).unwrap();
    let keys = cluster.client(1).scan(.., (), 9).wait().unwrap().items;
    assert_eq!(keys, [("a".into(), Some(3)), ("g".into(), Some(4)), ("z".into(), Some(1))]);
    assert!(range_bytes(&cluster.admin(1)) < 10_000);
    assert!(cluster.admin(1).check().unwrap().iter().all(|range| range.is_ok()));
}

#[test]
fn a_span_of_keys_is_deleted_across_ranges_and_beside_transactions() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 3, KeyValue).unwrap();
    let (client, key) = (cluster.client(1), |number: u32| format!("{number:04}"));
    [300, 600].into_iter().for_each(|number| cluster.split_at(key(number)).unwrap());
    let keys = |range: KeyRange| {
        Vec::from_iter(
            client.scan(range, Get, 2000).wait().unwrap().items.into_iter().map(|it| it.0),
        )
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for node in 1..=3 {
            let (client, is_done) = (cluster.client(node), &is_done);
            // These lock keys of the span, and change nothing.
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    client
                        .read_many([200, 400, 700].map(|it| (key(it + node as u32), Get)))
                        .wait()
                        .unwrap();
                }
            });
        }
        let results = (0..10).map(|round| {
            client
                .write_many((0..1000).map(|it| (key(it), Command::Put("value".into()))))
                .wait()?;
            let split = (round == 5).then(|| scope.spawn(|| cluster.split_at(key(450)).unwrap()));
            client.delete_keys(key(100)..key(900)).wait()?;
            split.into_iter().for_each(|split| split.join().unwrap());
            Ok::<_, ranges::Error<_>>(keys((..).into()))
        });
        let results = Vec::from_iter(results);
        is_done.store(true, Relaxed);
        let kept = Vec::from_iter((0..100).chain(900..1000).map(|it| key(it).into_bytes()));
        results.into_iter().for_each(|found| assert!(found.unwrap() == kept));
    });
    client.delete_keys("b".."a").wait().unwrap();
    client.delete_keys(..).wait().unwrap();
    assert_eq!(keys((..).into()).len(), 0);
    assert!(cluster.admin(1).check().unwrap().iter().all(|range| range.is_ok()));
}
