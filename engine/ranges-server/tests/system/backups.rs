//! Scheduled backups outlast the node that has taken them.

use std::fs;

use ranges::Status;
use test_support::ports::port_with;
use test_support::wait::wait_for;

use crate::node::{curl, metric, run, spawn};

#[test]
fn the_survivors_back_up_and_every_node_reports_it() {
    let Some(_) = test_support::find("curl") else { return };
    let (dir, port) = (test_support::temp_dir(), port_with(&[1, 2, 100, 101, 102, 200, 201, 202]));
    let mut text = "data = '{node}/data'\nbackup_dir = '{node}/backups'\ncores = 1\n".to_owned();
    for node in 1..=3 {
        text += &format!("nodes.{node} = '127.0.0.1:{}'\n", port + 99 + node);
    }
    fs::write(dir.path().join("node.toml"), text).unwrap();
    let start =
        |node| spawn(dir.path(), &format!("start --config node.toml --node {node}"), "is up");
    let operate = |node: u64, line: &str| {
        run(dir.path(), &format!("{line} --config node.toml --node {node}"))
    };
    let reported_time = |node: u64| {
        let url = format!("http://127.0.0.1:{}/metrics", u64::from(port) + 199 + node);
        metric(&curl(&url, &[]).1, "backup_timestamp_seconds")
    };
    let last_backup = |node| {
        wait_for("the status has a backup", || {
            let status: Status = serde_json::from_str(&operate(node, "status --json")?).unwrap();
            status.last_backup.clone().ok_or(status.to_string())
        })
    };

    let first = start(1);
    assert_eq!(reported_time(1), 0);
    let mut nodes = [first, start(2), start(3)];
    let lost = last_backup(1).node;
    (1..=3).for_each(|node| wait_for("the node reports it", || reported_time(node) > 0));

    nodes[lost as usize - 1].kill();
    fs::remove_dir_all(dir.path().join(lost.to_string())).unwrap();
    let survivors = Vec::from_iter((1..=3).filter(|node| *node != lost));
    let last = last_backup(survivors[0]);
    assert!(survivors.contains(&last.node), "{last:?}");
    operate(last.node, &format!("admin verify-backup {}", last.directory)).unwrap();
    for node in survivors {
        wait_for("the survivor reports it", || reported_time(node) > 0);
        assert!(operate(node, "status").unwrap().contains(" s ago, in "));
    }
}

#[test]
fn the_status_names_a_node_that_cannot_write_its_backups_until_it_can() {
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let peer = format!("nodes.1 = '127.0.0.1:{}'", port + 100);
    let text = format!("data = 'data'\nbackup_dir = 'mount/backups'\ncores = 1\n{peer}");
    fs::write(dir.path().join("node.toml"), text).unwrap();
    fs::write(dir.path().join("mount"), "").unwrap();
    let _node = spawn(dir.path(), "start --config node.toml --node 1", "is up");
    let has_warning = || {
        let status = run(dir.path(), "status --config node.toml").unwrap_or_else(|printed| printed);
        status.contains("backup of node 1 has failed: cannot write to ")
    };
    wait_for("the warning", has_warning);
    fs::remove_file(dir.path().join("mount")).unwrap();
    wait_for("the end of the warning", || !has_warning());
}
