//! Snapshot transfers between versions. Without `OLD_BIN_DIR`, both versions are this build.

use std::path::Path;
use std::process::Command;

use test_support::release;

use super::{assert_catches_up_by_snapshot, leave_behind, newest_snapshot, snapshot_without};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM};

#[test]
fn a_large_snapshot_goes_from_an_old_member_to_a_new_one_and_back() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut cluster = Cluster::prepare(ChainFire, 3, "");
    (0..3).for_each(|member| cluster.boot_with(member, Command::new(&old)));
    cluster.wait_settled();
    let [leader, other, upgraded] = cluster.roles();

    // Each receiver is alone in its version.
    leave_behind(&mut cluster, upgraded);
    cluster.boot(upgraded);
    assert_catches_up_by_snapshot(&cluster, upgraded, None);

    cluster.boot(other);
    cluster.wait_healthy(other);
    cluster.kill(leader);
    (0..2).for_each(|_| snapshot_without(&cluster, leader));
    let before = newest_snapshot(&cluster, leader);
    cluster.boot_with(leader, Command::new(&old));
    assert_catches_up_by_snapshot(&cluster, leader, before);
}
