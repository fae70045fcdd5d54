//! Starts nodes that have lost a part of their data. The rest must survive, and no read is wrong.

use std::fs;

use engine::{DiskStore, Index};

use super::database::{Database, count, count_to, start, start_with, with_repair};
use super::faults::wait_until_stopped;
use super::*;

const CHECKPOINT: &str = "state/0000000000000001/CHECKPOINT";
const SNAPSHOTS: &str = "core-000/snapshots";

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
    let (mut cluster, [.., database, _]) = start(3);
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
    database.on("open", |_| Err("the database is locked".into()));
    for _ in 0..2 {
        assert_starts_without_replica(&mut cluster, 1);
        assert_eq!(database.get(GROUP).1, 900);
    }

    database.heal();
    database.set(GROUP, row);
    cluster.start(1);
    assert_eq!(count(&cluster.client(1)), 3);
}

#[test]
fn a_state_that_lacks_its_checkpoint_and_is_ahead_of_its_log_is_repaired() {
    let (mut cluster, [.., database, _]) = start_with(3, 1, with_repair);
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
