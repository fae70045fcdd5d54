//! Other users cannot read what a node stores.

use test_support::modes::assert_data_is_private;

use crate::support::cluster::Cluster;
use crate::support::node::retry_at;

#[test]
fn the_data_directory_is_private() {
    let mut cluster = Cluster::prepare_small("modes").with_groups(1).with_one_node();
    assert_data_is_private(&cluster.data(1), || {
        cluster.start_node(1);
        retry_at(cluster.client(1), "ACL SETUSER reader on >password");
        retry_at(cluster.client(1), "SET key value");
        cluster.process(1).terminate();
    });
}
