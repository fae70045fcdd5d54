//! Cuts of on-disk groups while a node or the reader fails.

use std::io;

use engine::{Cut, CutError, CutGroup, CutReader, DiskStore};

use super::database::{Database, count_to, start, start_with, wait_for_counts};
use super::*;
use crate::support::metric;

/// Returns the count at the cut.
fn read(reader: &mut CutReader<'_, Client>, group: &CutGroup) -> Result<u64, CutError> {
    let copy = Database::default();
    let open = || copy.destroy(GROUP).and_then(|()| copy.open(GROUP, Path::new("")));
    reader.read_on_disk(group, open).map(|_| copy.get(GROUP).1)
}

#[test]
fn a_node_that_was_down_during_cuts_catches_up_from_the_log() {
    // An unused export ends after 1,000 ticks.
    let (mut cluster, databases) = start_with(3, 1, |config| {
        let tick = Duration::from_millis(3);
        Engine::builder(EngineConfig { tick, election_timeout_ticks: 100, ..config })
    });
    let mut client = cluster.client(1);
    count_to(&client, 1);
    wait_for_counts(&databases[1..=3], 1);
    cluster.stop(3);
    count_to(&client, 2);
    for total in [2, 3] {
        wait_for("no export is left", || (1..=2).all(|n| snapshot_files(&cluster.data(n)) == 0));
        let cut = Cut::take(&mut client, TIMEOUT).unwrap();
        assert_eq!(read(&mut CutReader::new(&cut, &mut client), &cut.groups()[0]), Ok(total));
        count_to(&client, total + 1);
    }
    cluster.start(3);
    wait_for_counts(&databases[1..=3], 4);
    // A read follows any restore, and with it the metric.
    wait_for("a read", || cluster.client(3).read_stale(GROUP, "").wait());
    assert_eq!(metric(cluster.engine(3), "snapshots_installed"), 0);
}

#[test]
fn every_listed_replica_serves_a_cut_after_the_leader_dies() {
    let (mut cluster, databases) = start(3);
    let mut client = cluster.client(1);
    // Neither the compacted log nor the current state can then replace a pinned state.
    count_to(&client, 100);
    wait_for_counts(&databases[1..=3], 100);
    let cut = wait_for("a cut with all nodes", || {
        Cut::take(&mut client, TIMEOUT).ok().filter(|cut| cut.groups()[0].replicas.len() == 3)
    });
    count_to(&client, 101);
    wait_for_counts(&databases[1..=3], 101);

    let listed = &cut.groups()[0];
    cluster.nodes.kill(listed.replicas[0]);
    let mut survivor = cluster.nodes.client(listed.replicas[1]);
    let mut reader = CutReader::new(&cut, &mut survivor);
    for &follower in &listed.replicas[1..] {
        let mut group = listed.clone();
        group.replicas = vec![listed.replicas[0], follower];
        assert_eq!(read(&mut reader, &group), Ok(100), "node {follower}");
    }
}

#[test]
fn a_full_disk_of_the_reader_fails_the_first_attempt_with_its_error() {
    let (cluster, _) = start(1);
    let mut client = cluster.client(1);
    // The second cut consists of the state that the first has pinned, and one entry.
    let [_, cut] = [1, 2].map(|total| {
        count_to(&client, total);
        Cut::take(&mut client, TIMEOUT).unwrap()
    });
    let mut reader = CutReader::new(&cut, &mut client);
    for method in ["open", "restore", "apply", "sync"] {
        let (copy, mut attempts) = (Database::default(), 0);
        copy.on(method, |_| Err(io::Error::from_raw_os_error(libc::ENOSPC).into()));
        let open = || {
            attempts += 1;
            copy.open(GROUP, Path::new(""))
        };
        let error = reader.read_on_disk(&cut.groups()[0], open).map(drop).unwrap_err();
        assert!(error.to_string().contains("No space left on device"), "{method}: {error}");
        assert_eq!(attempts, 1, "{method}");
    }
    assert_eq!(read(&mut reader, &cut.groups()[0]), Ok(2));
}

#[test]
fn a_cut_stays_readable_while_the_readers_own_database_is_slow() {
    // A pin lasts for 1.8 s after its last renewal, and an unused export for less.
    let (cluster, _) = start_with(1, 2, |config| {
        let (election_timeout_ticks, heartbeat_interval_ticks) = (30, 3);
        let config = EngineConfig { election_timeout_ticks, heartbeat_interval_ticks, ..config };
        Engine::builder(EngineConfig { tick: Duration::from_millis(1), ..config })
    });
    let mut client = cluster.client(1);
    // Neither the compacted log nor the current state can then replace a pinned state.
    count_to(&client, 100);
    let cut = Cut::take(&mut client, TIMEOUT).unwrap();
    let mut transport = client.clone();
    let mut reader = CutReader::new(&cut, &mut transport);
    count_to(&client, 101);
    let ([later, first], copy) = (cut.groups().first_chunk().unwrap(), Database::default());
    copy.delay("sync", 4000);
    reader.read_on_disk(first, || copy.open(first.group, Path::new(""))).unwrap();
    assert_eq!(read(&mut reader, later), Ok(100));
}
