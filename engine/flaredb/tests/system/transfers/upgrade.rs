//! Snapshot transfers between versions. Without `OLD_BIN_DIR`, both versions are this build.

use std::path::Path;

use test_support::release;

use super::{assert_catches_up_by_snapshot, leave_behind, prepare};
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
