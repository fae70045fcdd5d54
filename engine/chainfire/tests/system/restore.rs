//! `chainfire restore` can keep the revision from falling, and checks the quota first.

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;
use crate::support::restore::{
    BUMP, assert_quota_is_checked, assert_refused, assert_restored, assert_revision_is_bumped,
    prepare, save,
};

#[test]
fn a_bumped_revision_cancels_the_watches_of_the_old_cluster() {
    let saved = save(ChainFire);
    // The operator forgets the flags on one member.
    assert_revision_is_bumped(&saved, &[BUMP, BUMP, ""]);

    let cluster = prepare(1, "");
    assert_refused(&cluster, &saved.file, "--bump-revision 1", (2, "--mark-compacted"));
    assert_refused(&cluster, &saved.file, "--mark-compacted", (2, "--bump-revision"));
    let highest = format!("--bump-revision {} --mark-compacted", (1u64 << 62) - 1);
    assert_refused(&cluster, &saved.file, &highest, (1, "must be below"));
}

const NOT_THE_SAME_BACKUP: &str = "were not restored from the same backup";

/// Starts members 1 and 2, and then asserts that the restored member 0 stays out of their cluster.
fn assert_first_member_stays_out(cluster: &mut Cluster) {
    (1..3).for_each(|member| cluster.boot_with_majority(member));
    cluster.put(1, "other", "new");
    cluster.boot(0);
    cluster.wait_log(0, NOT_THE_SAME_BACKUP);
    let file = std::fs::read_to_string(cluster.data(0).join("CLUSTER")).unwrap();
    assert!(file.contains("new true") && !file.contains("uuid"), "{file}");
}

#[test]
fn a_restored_member_joins_no_cluster_that_lacks_its_backup() {
    let (saved, mut cluster) = (save(ChainFire), prepare(3, ""));
    assert_restored(&cluster, 0, &saved.file, "");
    assert_first_member_stays_out(&mut cluster);

    // The operator follows the advice for one member. The third may then be empty.
    for member in 1..3 {
        cluster.kill(member);
        std::fs::remove_dir_all(cluster.data(member)).unwrap();
    }
    cluster.boot(2);
    cluster.wait_log(2, NOT_THE_SAME_BACKUP);
    assert_restored(&cluster, 1, &saved.file, "");
    cluster.boot(1);
    (0..3).for_each(|member| cluster.assert_value(member, "key", "last"));
}

#[test]
fn a_member_that_alone_has_a_bumped_revision_joins_no_cluster() {
    let (saved, mut cluster) = (save(ChainFire), prepare(3, ""));
    for (member, flags) in [BUMP, "", ""].into_iter().enumerate() {
        assert_restored(&cluster, member, &saved.file, flags);
    }
    assert_first_member_stays_out(&mut cluster);
}

#[test]
fn a_backup_above_the_quota_is_refused() {
    assert_quota_is_checked(&save(ChainFire));
}
