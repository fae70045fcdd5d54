//! Disks with large sectors, and restarts on full disks.

use test_support::disks::{Disk, FileSystem};
use test_support::resp::Reply;
use test_support::resp::text;
use test_support::wait::wait_for;

use crate::support::site::{Site, flaredb, run, shows};

#[test]
fn a_node_restarts_on_a_disk_with_large_sectors() {
    let site = Site::new();
    let Some(disk) = Disk::create(FileSystem::LargeSectors, site.dir.path(), 320 << 20) else {
        return;
    };
    let data = disk.path().join("data");
    for (start, log_sync) in ["auto", "dsync", "flush"].into_iter().enumerate() {
        let settings = format!("data = {data:?}\nlog_sync = '{log_sync}'");
        let mut node = site.start(flaredb(), &settings);
        assert_eq!(site.call("INCR starts"), Reply::Integer(start as i64 + 1));
        if start > 0 {
            shows(&node.output(), "sectors of 16384 bytes");
        }
        if start == 1 { node.kill() } else { node.terminate() }
    }
    let (code, output) =
        run(flaredb().args(["inspect", "wal", "verify"]).arg(data.join("core-000/wal")));
    assert_eq!(code, 0, "{output}");
    let (code, output) = run(flaredb().args(["selftest", "disk"]).arg(disk.path()));
    assert_eq!(code, 0, "{output}");
    shows(&output, "sectors of at most 4 KiB");
}

/// Fills the disk of a running node, and restarts it. Returns its log, unless the test is skipped.
/// `prepare` runs just before the disk is filled.
fn fill_and_restart(format: FileSystem, prepare: fn(&Disk)) -> Option<String> {
    let site = Site::new();
    let disk = Disk::create(format, site.dir.path(), 1 << 30)?;
    let settings = format!("data = {:?}\nsegment_bytes = 1048576", disk.path().join("data"));
    let mut node = site.start(flaredb(), &settings);
    assert_eq!(site.call("SET kept value"), text("OK"));
    prepare(&disk);
    disk.fill();
    let (value, mut connection, mut written) = ("v".repeat(100_000), site.connect(), 0);
    wait_for("a write is refused", || {
        let reply = connection.call(&["SET", &format!("key{written}"), &value]).unwrap();
        written += usize::from(reply == text("OK"));
        format!("{reply:?}").contains("disk_full")
    });
    assert_eq!(site.call("GET kept").text(), "value");

    node.kill();
    let node = site.start(flaredb(), &settings);
    assert_eq!(site.call("GET kept").text(), "value");
    (0..written).for_each(|n| assert_eq!(site.call(&format!("GET key{n}")).text(), value));
    disk.empty();
    wait_for("writes resume", || site.call("SET after 1") == text("OK"));
    Some(node.output())
}

#[test]
fn a_full_btrfs_disk_refuses_writes_and_serves_reads() {
    fill_and_restart(FileSystem::Btrfs, |_| ()).inspect(|log| shows(log, "btrfs subvolume create"));
}

#[test]
fn a_node_that_restarts_on_a_full_ext4_disk_serves_reads() {
    fill_and_restart(FileSystem::Ext4, |_| ());
}

#[test]
fn a_full_xfs_disk_with_a_reflink_copy_of_the_data_refuses_writes_and_serves_reads() {
    fill_and_restart(FileSystem::Xfs, |disk| disk.share("data"));
}
