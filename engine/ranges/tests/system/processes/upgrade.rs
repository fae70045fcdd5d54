//! A rolling upgrade under load, from the `range_store` in `OLD_BIN_DIR` or else from this version.

use std::env;
use std::path::{Path, PathBuf};

use super::bulk::key;
use super::cluster::{Cluster, serve_if_node, take_turn};
use super::connection::Connection;
use super::workload::{Lists, Workload};

/// The autopilot merges what the test splits.
const SETTINGS: &str = "cores = 1
    [ranges.placement]
    min_ranges = 2
    cooldown_ms = 500";

struct Run {
    workload: Workload,
    cluster: Cluster,
    splits: u64,
}

impl Run {
    /// Kills a node and starts `program` in its place. The other nodes' clients see no error.
    fn replace(&mut self, id: usize, program: Option<&Path>) {
        let killed = self.cluster.kill(id);
        self.workload.wait_for_progress(&self.cluster.addresses());
        self.workload.add_clients(&[self.cluster.restart(id, program)]);
        self.exercise();
        for sample in self.workload.take_samples().iter().filter(|it| it.node != killed) {
            assert!(sample.error.is_none(), "a request has failed: {sample:?}");
        }
    }

    fn call_node_3(&self, request: &str) -> Result<Vec<u8>, String> {
        Connection::open(self.cluster.addresses()[2]).call(request)
    }

    /// Uses a closure, a snapshot and a waiting command.
    fn assert_calls_work(&self) {
        let requests = ["transfer ~a ~b 0", "sum ~a ~c", "await ~a 0 0"];
        let replies = ["~a 0 ~b 0", "keys 2 sum 0", ""];
        assert_eq!(requests.map(|it| self.call_node_3(it)), replies.map(|it| Ok(it.into())));
    }

    /// Splits and merges a range, and compares the replicas.
    fn exercise(&mut self) {
        self.splits += 1;
        self.cluster.admin(&format!("split {}", key(self.splits * 150))).unwrap();
        self.cluster.wait_until("a range is merged away", |status| {
            status.ranges.len() == 2 && status.warnings.is_empty()
        });
        self.workload.wait_for_progress(&self.cluster.addresses());
        self.cluster.admin("check").unwrap();
    }
}

#[test]
fn a_cluster_is_upgraded_node_by_node_under_load() {
    serve_if_node();
    let _turn = take_turn();
    let old = env::var_os("OLD_BIN_DIR").map(|dir| PathBuf::from(dir).join("range_store"));
    let old = old.as_deref();
    let cluster = Cluster::start_program(old, 3, SETTINGS.into());
    cluster.admin(&format!("split {}", key(512))).unwrap();
    let mut workload = Workload::new(&Lists::new());
    workload.add_clients(&cluster.addresses());
    workload.wait_for_progress(&cluster.addresses());
    cluster.wait_until_healthy();
    let mut run = Run { workload, cluster, splits: 0 };

    run.replace(3, None);
    run.replace(2, None);
    run.assert_calls_work();
    if old.is_some() {
        // This command needs version 2 of the service.
        let refusal = run.call_node_3("expire ~d 1").unwrap_err();
        assert!(refusal.starts_with("error") && refusal.contains("upgrade"), "{refusal}");
        // Without a cluster secret, a node can be rolled back.
        run.replace(3, old);
        run.replace(3, None);
    }
    run.replace(1, None);
    assert_eq!(run.cluster.admin("repair-ids").unwrap(), b"0");
    run.assert_calls_work();
    assert_eq!(run.call_node_3("expire ~d 1"), Ok(Vec::new()));
    run.exercise();
    run.workload.stop(run.cluster.addresses()[0]);
    assert!(run.workload.take_samples().iter().all(|sample| sample.error.is_none()));
    println!("{:?}", run.workload.assert_strictly_serializable());
}
