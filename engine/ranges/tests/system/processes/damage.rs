//! A corrupt database on one of three hosts, with delay and limited bandwidth between them.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use test_support::hosts::Hosts;
use test_support::wait::wait_for;

use super::bulk::{self, Bulk};
use super::cluster::{Cluster, serve_if_node};
use super::workload::Lists;
use super::{Run, data_bytes, settings};

/// Below an election timeout, so the node is slow rather than down.
const PAUSE: Duration = Duration::from_millis(300);

/// Flips one bit in each quarter of each table. Returns the number of tables.
fn flip_bits(database: &Path) -> usize {
    let paths = fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path());
    let tables = Vec::from_iter(paths.filter(|it| it.extension().is_some_and(|it| it == "table")));
    for path in &tables {
        let file = fs::File::options().read(true).write(true).open(path).unwrap();
        for offset in (0..4).map(|quarter| file.metadata().unwrap().len() / 8 * (2 * quarter + 1)) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
        }
    }
    tables.len()
}

impl Run {
    /// Kills a node, calls `meanwhile`, and starts the node again with new clients.
    fn restart(&mut self, id: usize, meanwhile: impl FnOnce(&Cluster)) {
        self.killed = Some(self.cluster.kill(id));
        meanwhile(&self.cluster);
        self.workload.add_clients(&[self.cluster.restart(id, None)]);
    }
}

#[test]
fn a_corrupt_node_is_rebuilt_beside_a_partition_a_split_and_a_restart() {
    serve_if_node();
    let Some(hosts) = Hosts::enter() else { return };
    let cluster = Cluster::start_on(&hosts, format!("scrub_interval_ms = 20000\n{}", settings()));
    let (bulk, mut run) = (Bulk::new(), Run::new(cluster, &Lists::new(), Instant::now()));
    run.load(&bulk);

    run.cluster.wait_until_healthy();
    run.restart(2, |cluster| {
        assert!(flip_bits(&cluster.data_dir(2).join("database")) > 0);
        // The damaged node reaches only one of the others.
        hosts.cut(3, 2);
    });
    bulk.assert_complete(&run.cluster.addresses());
    let quarantine = run.cluster.data_dir(2).join("quarantine");
    wait_for("the database to be set aside", || quarantine.join("database-1").exists());
    run.end_phase("damage");

    run.restart(2, |_| hosts.heal());
    run.cluster.admin(&format!("split {}", bulk::key(bulk::key_count() / 3 + 1))).unwrap();
    (0..3).for_each(|_| run.cluster.pause(3, PAUSE));
    wait_for("equal replicas", || run.cluster.admin("check"));
    run.end_phase("rebuild");

    run.cluster.wait_until_healthy();
    // The rebuilt replicas are now needed for every quorum.
    run.restart(1, |cluster| bulk.assert_complete(&cluster.addresses()));
    run.delete_and_merge(&bulk);
    wait_for("the space to return", || {
        let bytes = run.cluster.metric("database_bytes");
        if bytes < 3 * data_bytes() / 4 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    assert!(!quarantine.join("database-2").exists());
    run.finish();
}
