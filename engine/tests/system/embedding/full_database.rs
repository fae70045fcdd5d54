//! On-disk state machines whose disks are nearly or completely full.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use engine::{BusyCause, DiskSpace, DiskStore, Event, MachineResult, Outcome, RequestError};
use test_support::disks::{Disk, Format};

use super::database::{self, Database, count, count_to, wait_for_counts};
use super::faults::fault;
use super::range::{Command, Reply};
use super::store::Store;
use super::volume::{self, no_space, number};
use super::*;
use crate::support::metric;

const VALUE_BYTES: usize = 100_000;

fn is_refused(outcome: Outcome) -> bool {
    outcome.is_err_and(|error| error.busy_cause() == Some(BusyCause::DiskFull))
}

#[track_caller]
fn wait_for_report(engine: &Engine, is_full: bool) {
    wait_for("the metric", || (metric(engine, "disk_full") > 0) == is_full);
    assert_eq!(metric(engine, "groups_faulted"), 0);
}

#[test]
fn a_group_resumes_after_apply_has_lacked_space_on_all_nodes() {
    let (cluster, databases) = database::start(3);
    cluster.make_leader(1, GROUP);
    let (client, events) = (cluster.client(1), cluster.engine(1).events());
    count_to(&client, 3);
    wait_for_counts(&databases[1..=3], 3);
    databases.iter().for_each(|database| database.on("apply", |_| no_space()));
    assert!(matches!(client.write(GROUP, "").wait(), Err(RequestError::Uncertain { .. })));
    (1..=3).for_each(|node| wait_for_report(cluster.engine(node), true));
    assert_eq!(client.health(TIMEOUT).full_disks.len(), 3);
    let refuses = |node| is_refused(cluster.engine(node).client().write(GROUP, "").wait());
    wait_for("the leader's refusal", || (1..=3).any(refuses));

    databases.iter().for_each(|database| database.heal());
    assert_eq!(count(&client), 4);
    count_to(&client, 5);
    wait_for_counts(&databases[1..=3], 5);
    wait_for_report(cluster.engine(1), false);
    for wanted in [Event::DiskFull { shard: 0 }, Event::DiskHasRoom { shard: 0 }] {
        wait_for("the event", || std::iter::from_fn(|| events.take()).any(|it| it == wanted));
    }
}

#[test]
fn an_open_a_restore_and_a_state_without_a_checkpoint_wait_for_space() {
    let (mut cluster, databases) = database::start(3);
    cluster.stop(3);
    count_to(&cluster.client(1), 100);
    databases[3].on("open", |_| no_space());
    cluster.start(3);
    wait_for_report(cluster.engine(3), true);
    databases[3].on("restore", |_| no_space());
    assert!(wait_for("the restore", || fault(&cluster, 3)).contains("No space left"));
    // The restored state has no index, so its first checkpoint follows its next command.
    databases[3].on("apply", |_| no_space());
    wait_for_counts(&databases[3..=3], 100);
    wait_for_report(cluster.engine(3), false);
    count_to(&cluster.client(1), 101);
    wait_for_report(cluster.engine(3), true);
    databases[3].heal();
    wait_for_counts(&databases[1..=3], 101);
    assert_eq!(fault(&cluster, 3), None);
}

#[test]
fn a_majority_on_its_reserve_refuses_writes_but_serves_reads_and_deletions() {
    let (cluster, volumes) = volume::start(3);
    cluster.make_leader(1, GROUP);
    volumes[1].with(|state| state.is_low = true);
    wait_for_report(cluster.engine(1), true);
    let leader = wait_for("the transfer", || (2..=3).find(|node| cluster.leads(*node, GROUP)));
    let client = cluster.client(1);
    count_to(&client, 2);

    // The leader itself still has room at first.
    for node in [5 - leader, leader] {
        volumes[node as usize].with(|state| state.is_low = true);
        wait_for_report(cluster.engine(node), true);
        let direct = cluster.engine(leader).client();
        wait_for("a refusal", || is_refused(direct.write(GROUP, "").wait()));
        let before = count(&client);
        let [write, deletion] = ["", "delete"].map(|command| client.write(GROUP, command));
        assert_eq!(number(client.read(GROUP, "").wait()), before - 1);
        assert!(is_refused(write.wait()) && deletion.wait().is_ok());
    }
    volumes.iter().for_each(|volume| volume.with(|state| state.is_low = false));
    (1..=3).for_each(|node| wait_for_report(cluster.engine(node), false));
    client.write(GROUP, "").wait().unwrap();
}

#[test]
fn a_reopened_shared_database_gets_back_the_unsynced_writes_of_all_shards() {
    for method in ["commit", "sync", "destroy"] {
        let (cluster, [_, volume, ..]) = volume::start(1);
        let (client, idle) = (cluster.client(1), [GroupId(2), NEIGHBOUR]);
        let writes = Vec::from_iter((0..600).map(|it| client.write(idle[it % 2], "")));
        assert!(writes.into_iter().all(|write| write.wait().is_ok()));
        count_to(&client, 1);
        volume.with(|state| state.full_in = Some(method));
        match method {
            "commit" => assert!(client.write(GROUP, "").wait().is_err()),
            "sync" => drop(client.admin_step(GROUP, AdminStep::snapshot(engine::Index(1)))),
            _ => client.admin_step(GROUP, AdminStep::destroy_group()).wait().unwrap(),
        }
        wait_for_report(cluster.engine(1), true);
        volume.with(|state| state.full_in = None);
        wait_for("the reopening", || volume.with(|state| state.reopenings > 0));
        wait_for_report(cluster.engine(1), false);
        assert_eq!(idle.map(|group| number(client.read(group, "").wait())), [300, 300]);
        let expected = (method != "destroy").then_some(1 + u64::from(method == "commit"));
        assert_eq!(volume.count(GROUP), expected, "{method}");
        assert!(!volume.with(|state| state.was_closed_in_use));
    }
}

/// A shared database on a nearly full disk. It has no reserve, and cannot be reopened.
#[derive(Clone, Default)]
struct PlainStore {
    database: Database,
    was_measured: Arc<AtomicBool>,
}

impl DiskStore for PlainStore {
    type Machine = database::Counter;

    fn open(&self, group: GroupId, dir: &Path) -> MachineResult<Self::Machine> {
        self.database.open(group, dir)
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn space(&self, _: &Path) -> MachineResult<DiskSpace> {
        self.was_measured.store(true, SeqCst);
        Ok(DiskSpace::new(500_000, 1 << 30))
    }
}

fn start_plain() -> (Cluster, PlainStore) {
    let store = PlainStore::default();
    let shared = store.clone();
    let build = move |config| Engine::builder(config).disk_state_machine(shared.clone());
    (Cluster::with_size(1, 1, build), store)
}

#[test]
fn a_store_without_a_reserve_takes_writes_on_a_nearly_full_disk() {
    let (cluster, store) = start_plain();
    cluster.client(1).write(GROUP, "").wait().unwrap();
    assert_eq!(metric(cluster.engine(1), "disk_full"), 0);
    assert!(!store.was_measured.load(SeqCst));
}

#[test]
fn without_a_reserve_a_group_takes_writes_while_another_lacks_space() {
    let (cluster, [_, database, ..]) = database::start_with(1, 2, Engine::builder);
    let client = cluster.client(1);
    database.on("apply", |group| if group == GROUP { no_space() } else { Ok(()) });
    assert!(client.write(GROUP, "").wait().is_err());
    wait_for_report(cluster.engine(1), true);
    client.write(GroupId(2), "").wait().unwrap();
}

#[test]
fn a_failed_sync_is_final_for_a_shared_database_that_cannot_be_reopened() {
    let (cluster, store) = start_plain();
    let client = cluster.client(1);
    client.write(GROUP, "").wait().unwrap();
    // Like `fsync`, it reports the loss of its pages only once.
    let has_failed = AtomicBool::new(false);
    let sync = move |_| if has_failed.swap(true, SeqCst) { Ok(()) } else { no_space() };
    store.database.on("sync", sync);
    drop(client.admin_step(GROUP, AdminStep::snapshot(engine::Index(1))));
    assert!(wait_for("the fault", || fault(&cluster, 1)).contains("No space left"));
}

fn put(client: &Client, key: usize) -> Outcome {
    let command = (Command::Put("x".repeat(VALUE_BYTES)), key.to_string());
    client.write(GROUP, postcard::to_stdvec(&command).unwrap()).wait()
}

/// Returns the first key whose write fails.
fn put_until_full(client: &Client) -> usize {
    (0..2000).find(|key| put(client, *key).is_err()).unwrap()
}

fn has_key(client: &Client, key: usize) -> bool {
    let reply = client.read(GROUP, key.to_string()).wait().unwrap();
    postcard::from_bytes::<Reply>(&reply).unwrap() == Reply::Value(Some("x".repeat(VALUE_BYTES)))
}

#[test]
fn redb_in_the_data_directory_never_fills_its_disk() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 128 << 20) else { return };
    let ballast = disk.path().join("other");
    fs::write(&ballast, vec![1u8; 64 << 20]).unwrap();
    let builder = Engine::builder(single(disk.path().join("data"), 1));
    let engine = builder.disk_state_machine(Store::open).start().unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    let client = engine.client();
    // The WAL gives its space up first, which lets some more writes in.
    let mut refused = 0;
    wait_for("a refusal", || {
        refused = (refused..2000).find(|key| put(&client, *key).is_err()).unwrap();
        metric(&engine, "disk_full") > 0 && is_refused(put(&client, refused))
    });
    assert_eq!(metric(&engine, "groups_faulted"), 0);
    assert!(has_key(&client, refused - 1) && !has_key(&client, refused));
    fs::remove_file(ballast).unwrap();
    wait_for("a write", || put(&client, refused));
}

#[test]
fn redb_on_a_disk_that_the_engine_does_not_watch_loses_no_write() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 128 << 20) else { return };
    let path = disk.path().to_owned();
    let open = move |group: GroupId, _: &Path| Store::open(group, &path);
    let builder = Engine::builder(single(dir.path().join("data"), 1));
    let engine = builder.disk_state_machine(open).start().unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    let client = engine.client();
    put(&client, 5000).unwrap();
    disk.fill();
    let uncertain = put_until_full(&client);
    wait_for_report(&engine, true);
    disk.empty();
    wait_for("a write", || put(&client, 5001));
    assert!((0..=uncertain).chain([5000, 5001]).all(|key| has_key(&client, key)));
}
