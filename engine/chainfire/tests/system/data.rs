//! The backup of each release can be restored, and its data directories can be salvaged.

use crate::support::released_data::{assert_backup_restores, assert_salvages, for_each_release};

#[test]
fn released_backup_restores() {
    for_each_release(assert_backup_restores);
}

#[test]
fn released_data_directories_can_be_salvaged() {
    for_each_release(assert_salvages);
}
