//! Disks with large sectors, and restarts on full disks.

use std::fs;

use test_support::disks::{Disk, FileSystem};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

/// Starts one member on a new disk, and puts a key.
fn on_disk(format: FileSystem) -> Option<(Disk, Cluster)> {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let disk = Disk::create(format, cluster.dir.path(), 1 << 30)?;
    fs::create_dir(disk.path().join("data")).unwrap();
    std::os::unix::fs::symlink(disk.path().join("data"), cluster.data(0)).unwrap();
    cluster.boot_all();
    cluster.put(0, "kept", "value");
    Some((disk, cluster))
}

#[test]
fn a_member_restarts_on_a_disk_with_large_sectors() {
    let Some((_disk, mut cluster)) = on_disk(FileSystem::LargeSectors) else { return };
    cluster.kill(0);
    cluster.boot(0);
    cluster.wait_log(0, "sectors of 16384 bytes");
    cluster.assert_value(0, "kept", "value");
}

fn restart_on_a_full_disk(format: FileSystem) {
    let Some((disk, mut cluster)) = on_disk(format) else { return };
    wait_for("a spare segment exists", || {
        let files = fs::read_dir(cluster.data(0).join("wal")).unwrap().flatten();
        files.filter(|file| file.metadata().is_ok_and(|it| it.len() > 1 << 20)).count() > 2
    });
    disk.fill();
    cluster.put(0, "reserved", "space");
    cluster.kill(0);
    cluster.boot(0);
    cluster.assert_value(0, "reserved", "space");
}

#[test]
fn a_member_restarts_on_a_full_ext4_disk() {
    restart_on_a_full_disk(FileSystem::Ext4);
}

#[test]
fn a_member_restarts_on_a_full_btrfs_disk() {
    restart_on_a_full_disk(FileSystem::Btrfs);
}

#[test]
fn a_member_outlasts_a_full_xfs_disk_with_a_reflink_copy_of_its_data() {
    let Some((disk, mut cluster)) = on_disk(FileSystem::Xfs) else { return };
    disk.share("data");
    disk.fill();
    wait_for("a write finds no space", || {
        let _ = cluster.try_put(0, "more", &"v".repeat(500_000));
        cluster.log(0).contains("WAL has no space")
    });
    cluster.assert_value(0, "kept", "value");
    disk.empty();
    cluster.put(0, "after", "space");
    assert!(cluster.process(0).is_running());
}
