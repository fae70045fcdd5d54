//! Other users cannot read what a member stores.

use test_support::modes::assert_data_is_private;

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

#[test]
fn the_data_directory_is_private() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    assert_data_is_private(&cluster.data(0), || {
        cluster.boot(0);
        cluster.put(0, "key", "value");
        cluster.snapshot(0);
        cluster.process(0).terminate();
    });
}
