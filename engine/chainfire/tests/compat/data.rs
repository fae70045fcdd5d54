//! The data directories of each release still open. The second tier restores and salvages them.

use crate::support::released_data::{assert_opens, for_each_release};

#[test]
fn released_data_directories_open() {
    for_each_release(assert_opens);
}
