//! The data directories of the releases open with other core counts, and can be salvaged.

use std::fs;
use std::process::Command;

use test_support::process::run;
use test_support::release::{self, FIRST, Release, SECOND};
use test_support::temp_dir;

use crate::support::node::PROGRAM;
use crate::support::released::{assert_membership, assert_restores, assert_usable, released_nodes};

/// Starts the released nodes, which have two cores each, with these counts.
fn assert_usable_with_cores(release: Release, cores: [usize; 3]) {
    let mut cluster = released_nodes(release);
    for node in 1..=3 {
        assert_eq!(engine::shards_of(&cluster.data(node)), Some(2));
        cluster.layout.cores = cores[node - 1];
        cluster.start_node(node);
    }
    cluster.wait_until_ready();
    assert_eq!([1, 2, 3].map(|node| engine::shards_of(&cluster.data(node))), cores.map(Some));
    assert_membership(&cluster);
    // The restart in here changes the counts again.
    cluster.layout.cores = 2;
    assert_usable(release, &mut cluster);
    assert_membership(&cluster);
}

#[test]
fn released_data_directories_open_with_one_core() {
    assert_usable_with_cores(FIRST, [1, 1, 1]);
}

#[test]
fn released_data_directories_open_with_three_cores() {
    assert_usable_with_cores(FIRST, [3, 3, 3]);
}

#[test]
fn released_data_directories_open_with_unequal_cores() {
    assert_usable_with_cores(SECOND, [1, 2, 3]);
}

#[test]
fn released_data_directories_can_be_salvaged() {
    release::ALL.into_iter().for_each(assert_salvages);
}

fn assert_salvages(release: Release) {
    let directory = temp_dir();
    release.unpack(directory.path());
    let salvage = || {
        let mut command = Command::new(PROGRAM);
        command.args(["salvage", "salvaged.rdb", "node-2"]).current_dir(&directory);
        command
    };
    run(&mut salvage());
    assert_restores(release, &directory.path().join("salvaged.rdb"));

    // The WAL alone is not enough, so these tests do depend on the snapshot format.
    fs::remove_dir_all(directory.path().join("node-2/core-000/snapshots")).unwrap();
    assert_eq!(salvage().output().unwrap().status.code(), Some(1));
}
