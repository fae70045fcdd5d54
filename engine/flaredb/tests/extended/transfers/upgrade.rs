//! Transfers between versions. Without `OLD_BIN_DIR`, both versions are this build.

use std::path::Path;

use test_support::release;
use test_support::resp::{connect, text};

use super::{
    assert_backup_holds, assert_catches_up_by_snapshot, dataset, installed_snapshots, leave_behind,
    prepare, start_handoff, wait_for_handoff, wait_for_values, write,
};
use crate::support::node::PROGRAM;

#[test]
fn a_large_snapshot_goes_from_an_old_node_to_a_new_one_and_back() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut cluster = prepare();
    cluster.program = old.clone();
    cluster.start_all();

    // Each receiver is alone in its version.
    leave_behind(&mut cluster, 3);
    cluster.program = PROGRAM.into();
    cluster.start_node(3);
    assert_catches_up_by_snapshot(&cluster, 3);

    cluster.kill(2);
    cluster.start_node(2);
    cluster.wait_until_connected();
    leave_behind(&mut cluster, 1);
    cluster.program = old;
    cluster.start_node(1);
    assert_catches_up_by_snapshot(&cluster, 1);
}

/// Node 1 runs `alone`, and exchanges all other kinds of bulk data with two nodes of `others`.
fn assert_bulk_data_crosses_versions(alone: &Path, others: &Path) {
    let mut cluster = prepare().with_groups(2).with_standalone();
    // Node 1 is last, so that it also restarts with its program.
    for (node, program) in [(3, others), (2, others), (1, alone)] {
        cluster.program = program.to_owned();
        cluster.start_node(node);
    }
    cluster.wait_until_connected();

    let pairs = dataset(1);
    cluster.kill(1);
    write(&cluster, &pairs);
    cluster.start_node(1);
    cluster.wait_until_connected();
    wait_for_values(&cluster, 1, &pairs);
    assert_eq!(installed_snapshots(&cluster, 1), 0, "node 1 did not catch up from the log");

    cluster.retry_admin(1, "group transfer 1 1");
    cluster.retry_admin(1, "group transfer 2 2");
    // The first backup reads the log of group 2, and the second its snapshot.
    assert_backup_holds(alone, cluster.client(1), &pairs);
    cluster.take_snapshot(2, 2);
    assert_backup_holds(alone, cluster.client(1), &pairs);

    start_handoff(&cluster, 1, 2);
    wait_for_handoff(&cluster, 1, 2);
    let mut connection = connect(cluster.standalone_addr(1));
    for (key, value) in &pairs {
        assert!(connection.retry(&["GET", key]) == text(value), "{key}");
    }
}

#[test]
fn a_new_node_exchanges_logs_backups_slots_and_replies_with_old_ones() {
    let new = Path::new(PROGRAM);
    assert_bulk_data_crosses_versions(new, &release::old_program(new));
}

#[test]
fn an_old_node_exchanges_logs_backups_slots_and_replies_with_new_ones() {
    let new = Path::new(PROGRAM);
    assert_bulk_data_crosses_versions(&release::old_program(new), new);
}
