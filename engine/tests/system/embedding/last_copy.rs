//! Starts nodes that have lost a part of their data. The rest must survive, and no read is wrong.

use std::fs;
use std::sync::{Arc, Mutex};

use engine::{ApplyBatch, DiskStateMachine, DiskStore, Index, MachineResult, SnapshotChunks};

use super::faults::wait_until_stopped;
use super::*;

const CHECKPOINT: &str = "state/0000000000000001/CHECKPOINT";
const SNAPSHOTS: &str = "core-000/snapshots";
/// A group with this count fails to open.
const UNREADABLE: u64 = 999;

/// One node's database outside its data directory: the applied index and count of each group.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<BTreeMap<GroupId, (Index, u64)>>>);

/// Counts the commands. Its applied index is zero after a restore.
struct Counter(Database, GroupId);

impl Database {
    fn get(&self, group: GroupId) -> (Index, u64) {
        self.0.lock().unwrap().get(&group).copied().unwrap_or_default()
    }

    fn set(&self, group: GroupId, row: (Index, u64)) {
        self.0.lock().unwrap().insert(group, row);
    }
}

impl DiskStore for Database {
    type Machine = Counter;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Counter> {
        if self.get(group).1 == UNREADABLE {
            return Err("the database is locked".into());
        }
        Ok(Counter(self.clone(), group))
    }

    fn destroy(&self, group: GroupId) -> MachineResult {
        self.0.lock().unwrap().remove(&group);
        Ok(())
    }
}

impl DiskStateMachine for Counter {
    fn applied_index(&self) -> Index {
        self.0.get(self.1).0
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, ..)) = batch.next_entry() {
            self.0.set(self.1, (id.index, self.0.get(self.1).1 + 1));
        }
        Ok(())
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.extend(self.0.get(self.1).1.to_le_bytes());
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        Ok(())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Ok(Box::new(std::iter::once(Ok(self.0.get(self.1).1.to_le_bytes().to_vec()))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.0.set(self.1, (Index(0), u64::from_le_bytes(chunk.try_into()?)));
        Ok(())
    }
}

/// Starts `GROUP` on some nodes. The databases are indexed by node.
fn start(nodes: u64) -> (Cluster, [Database; 4]) {
    start_with_repair(nodes, false)
}

fn start_with_repair(nodes: u64, auto_repair: bool) -> (Cluster, [Database; 4]) {
    let (databases, dir) = (<[Database; 4]>::default(), temp_dir());
    let shared = databases.clone();
    let build = move |config: EngineConfig| {
        let database = shared[config.node.0 as usize].clone();
        let config = EngineConfig { snapshot_log_bytes: 1 << 20, ..small(config) };
        let builder = Engine::builder(config).disk_state_machine(database);
        builder.balance_leaders(false).auto_repair(auto_repair)
    };
    let cluster =
        Cluster { nodes: TestCluster::new(dir.path(), nodes, 1, build).unwrap(), _dir: dir };
    assert!((1..=nodes).all(|node| cluster.engine(node).wait_for_leaders(TIMEOUT)));
    (cluster, databases)
}

/// Returns the result of a linearizable read.
fn count(client: &Client) -> u64 {
    let reply = wait_for("the read", || client.read(GROUP, "").wait());
    u64::from_le_bytes(reply[..].try_into().unwrap())
}

/// 100 of these writes compact the log.
fn count_to(client: &Client, total: u64) {
    while count(client) < total {
        // The next read shows whether it was applied.
        let _ = client.write(GROUP, vec![0; 40_000]).wait();
    }
}

/// Runs `check` while a file or directory is missing.
fn without(path: &Path, check: impl FnOnce()) {
    let aside = temp_dir();
    fs::rename(path, aside.path().join("part")).unwrap();
    check();
    if path.is_dir() {
        fs::remove_dir_all(path).unwrap();
    }
    fs::rename(aside.path().join("part"), path).unwrap();
}

fn assert_starts_without_replica(cluster: &mut Cluster, node: u64) {
    cluster.start(node);
    wait_until_stopped(&cluster.client(node), node, GROUP);
    cluster.stop(node);
}

/// Returns a cluster whose node 3 has restored the count 100, and applied no command since.
fn start_with_restored_node() -> (Cluster, Database) {
    let (mut cluster, [.., database]) = start(3);
    cluster.stop(3);
    count_to(&cluster.client(1), 100);
    cluster.start(3);
    wait_for("the restore", || database.get(GROUP) == (Index(0), 100));
    (cluster, database)
}

#[test]
fn a_state_without_its_checkpoint_is_kept_until_a_snapshot_arrives() {
    let (mut cluster, databases) = start(3);
    count_to(&cluster.client(1), 100);
    let counts = || [1, 2, 3].map(|node| databases[node].get(GROUP).1);
    wait_for("the followers", || counts() == [100; 3]);
    (1..=3).for_each(|node| cluster.stop(node));
    fs::remove_dir_all(cluster.data(3).join("state")).unwrap();
    without(&cluster.data(1).join("state"), || {
        without(&cluster.data(2).join(CHECKPOINT), || {
            (1..=3).for_each(|node| cluster.start(node));
            (1..=3).for_each(|node| wait_until_stopped(&cluster.client(node), node, GROUP));
            (1..=3).for_each(|node| cluster.stop(node));
            assert_eq!(counts(), [100; 3]);
        });
    });
    (1..=3).for_each(|node| cluster.start(node));
    cluster.make_leader(3, GROUP);
    assert_eq!(count(&cluster.client(3)), 100);
}

#[test]
fn only_a_log_that_covers_a_state_replaces_it() {
    let (mut cluster, [_, database, ..]) = start(1);
    count_to(&cluster.client(1), 3);
    cluster.stop(1);
    let (checkpoint, row) = (cluster.data(1).join(CHECKPOINT), database.get(GROUP));
    fs::write(&checkpoint, "corrupt").unwrap();
    assert_starts_without_replica(&mut cluster, 1);
    assert_eq!(database.get(GROUP), row);

    fs::remove_file(&checkpoint).unwrap();
    database.set(GROUP, (Index(1000), 900));
    assert_starts_without_replica(&mut cluster, 1);
    assert_eq!(database.get(GROUP).1, 900);

    fs::remove_dir_all(cluster.data(1).join("state")).unwrap();
    database.set(GROUP, (Index(1000), UNREADABLE));
    for _ in 0..2 {
        assert_starts_without_replica(&mut cluster, 1);
        assert_eq!(database.get(GROUP).1, UNREADABLE);
    }

    database.set(GROUP, row);
    cluster.start(1);
    assert_eq!(count(&cluster.client(1)), 3);
}

#[test]
fn a_state_that_lacks_its_checkpoint_and_is_ahead_of_its_log_is_repaired() {
    let (mut cluster, [.., database]) = start_with_repair(3, true);
    count_to(&cluster.client(1), 3);
    wait_for("the follower", || database.get(GROUP).1 == 3);
    cluster.stop(3);
    fs::remove_file(cluster.data(3).join(CHECKPOINT)).unwrap();
    database.set(GROUP, (Index(1000), 900));
    cluster.start(3);
    wait_for("the repair", || database.get(GROUP).1 == 3);
    cluster.make_leader(3, GROUP);
    assert_eq!(count(&cluster.client(3)), 3);
}

#[test]
fn a_state_outlives_its_wal_even_if_its_group_is_created_again() {
    let (mut cluster, [_, database, ..]) = start(1);
    let create = |client: &Client| {
        client.admin_step(NEIGHBOUR, AdminStep::create([NodeId(1)])).wait().unwrap();
    };
    create(&cluster.client(1));
    wait_for("the write", || cluster.client(1).write(NEIGHBOUR, "x").wait());
    count_to(&cluster.client(1), 3);
    cluster.stop(1);
    let rows = [GROUP, NEIGHBOUR].map(|group| database.get(group));

    let file = cluster.data(1).join(CHECKPOINT).with_file_name("data").join("file");
    fs::remove_dir_all(cluster.data(1)).unwrap();
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "a part of the state").unwrap();
    cluster.start(1);
    create(&cluster.client(1));
    for (group, row) in [GROUP, NEIGHBOUR].into_iter().zip(rows) {
        assert!(cluster.client(1).read_stale(group, "").wait().is_err());
        assert_eq!(database.get(group), row);
    }
    assert!(file.exists());
}

#[test]
fn a_database_that_is_lost_right_after_a_restore_is_restored_again() {
    let (mut cluster, database) = start_with_restored_node();
    cluster.make_leader(3, GROUP);
    cluster.stop(3);
    database.destroy(GROUP).unwrap();
    count_to(&cluster.client(1), 102);
    cluster.start(3);
    cluster.make_leader(3, GROUP);
    assert_eq!(count(&cluster.client(3)), 102);

    // Now the checkpoint has an applied index.
    wait_for("the deletion", || snapshot_files(&cluster.data(3)) == 0);
    cluster.stop(3);
    database.destroy(GROUP).unwrap();
    assert_starts_without_replica(&mut cluster, 3);
}

#[test]
fn a_checkpoint_without_an_applied_index_gets_one() {
    let (mut cluster, [_, database, ..]) = start(1);
    count_to(&cluster.client(1), 100);
    cluster.stop(1);
    // Version 0.1.1 writes this after a restore.
    let path = cluster.data(1).join(CHECKPOINT);
    let mut bytes = fs::read(&path).unwrap();
    let (body, crc) = bytes.split_last_chunk_mut().unwrap();
    body[17..25].fill(0);
    *crc = crc32c::crc32c(body).to_le_bytes();
    fs::write(&path, bytes).unwrap();
    cluster.start(1);
    assert_eq!(count(&cluster.client(1)), 100);
    cluster.stop(1);
    database.destroy(GROUP).unwrap();
    cluster.start(1);
    assert_eq!(cluster.client(1).read_stale(GROUP, "").wait().ok(), None);
}

#[test]
fn a_missing_or_corrupt_snapshot_file_replaces_nothing() {
    let (mut cluster, database) = start_with_restored_node();
    [3, 2, 1].into_iter().for_each(|node| cluster.stop(node));
    let file = cluster.data(3).join(SNAPSHOTS).read_dir().unwrap().next().unwrap().unwrap().path();
    without(&file, || assert_starts_without_replica(&mut cluster, 3));
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    assert_starts_without_replica(&mut cluster, 3);
    assert_eq!(database.get(GROUP).1, 100);
}

/// Starts a single node with this many shards.
fn start_alone(data: &Path, shards: usize, database: &Database) -> Result<Engine, String> {
    let config = EngineConfig { shards, ..single(data, 1) };
    Engine::builder(config)
        .disk_state_machine(database.clone())
        .start()
        .map_err(|it| it.to_string())
}

#[test]
fn an_incomplete_data_directory_is_refused() {
    let (dir, database) = (temp_dir(), Database::default());
    let start = |shards| start_alone(dir.path(), shards, &database);
    count_to(&start(2).unwrap().client(), 3);
    for part in ["core-000", "core-001", "NODE"] {
        without(&dir.path().join(part), || {
            let error = start(2).unwrap_err();
            assert!(error.contains(&format!("{part} is missing")), "{error}");
            assert!(!dir.path().join(part).exists());
        });
    }
    assert_eq!(count(&start(2).unwrap().client()), 3);
}

#[test]
fn a_change_of_cores_deletes_no_wal_that_it_has_not_copied() {
    let (dir, database) = (temp_dir(), Database::default());
    let start = |shards| start_alone(dir.path(), shards, &database);
    count_to(&start(2).unwrap().client(), 3);
    let node = dir.path().join("NODE");
    let identity = fs::read_to_string(&node).unwrap();
    fs::write(&node, identity.replace("shards 2", "shards 1")).unwrap();
    assert!(start(2).unwrap_err().contains("NODE is out of date"));
    fs::write(&node, identity.replace("shards 2", "shards 1") + "staged 1\n").unwrap();
    assert!(start(1).unwrap_err().contains("cores.new"));
    fs::create_dir_all(dir.path().join("cores.new").join(SNAPSHOTS)).unwrap();
    assert!(start(1).unwrap_err().contains("cores.new"));
    fs::write(&node, identity).unwrap();
    assert_eq!(count(&start(1).unwrap().client()), 3);
}
