//! Other users cannot read what a node stores.

use ranges::TestCluster;
use ranges::kv::KeyValue;
use ranges::storage::DiskStorage;
use test_support::modes::{assert_data_is_private, assert_private};
use test_support::temp_dir;

#[test]
fn the_data_directory_is_private() {
    let dir = temp_dir();
    assert_data_is_private(&dir.path().join("node-1"), || {
        let cluster = TestCluster::new(dir.path(), 1, KeyValue).unwrap();
        cluster.client(1).put("key", "value").wait().unwrap();
    });
}

#[test]
fn a_database_outside_the_data_directory_is_private() {
    let dir = temp_dir();
    let path = dir.path().join("database");
    drop(DiskStorage::open(&path, 1 << 20).unwrap());
    assert_private(&path);
}
