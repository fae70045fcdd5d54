//! More writes than the leader can take. `TEST_SCALE` multiplies the number of clients.

use std::collections::BTreeSet;

use test_support::hanging_disk::HangingDisk;
use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::client::Failure;
use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

/// Clients share connections, so that a scaled run stays within the limit on open files.
const CONNECTIONS: usize = 240;

#[tokio::test(flavor = "multi_thread")]
async fn puts_that_a_busy_leader_does_not_take_get_too_many_requests() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let Some(mut disk) = HangingDisk::mount(&cluster.data(0)) else { return };
    cluster.boot_all();
    cluster.put(0, "before", "value");
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(cluster.client(0).await);
    }
    // This makes the load too high on any machine. The leader appends 16 MiB, and the rest waits.
    disk.hang();
    let puts = Vec::from_iter((0..scaled(CONNECTIONS)).map(|number| {
        let client = connections[number % CONNECTIONS].clone();
        tokio::spawn(async move { client.put(&number.to_string(), &"v".repeat(100_000)).await })
    }));
    let (mut errors, mut refused) = (BTreeSet::new(), Vec::new());
    for (number, put) in puts.into_iter().enumerate() {
        let failure = put.await.unwrap().unwrap_err();
        if !failure.is_uncertain() {
            refused.push(number.to_string());
        }
        let Failure::Refused(text) = failure else { panic!("client {number} was disconnected") };
        errors.insert(text);
    }
    disk.recover();
    let expected = ["etcdserver: request timed out", "etcdserver: too many requests"];
    assert_eq!(Vec::from_iter(errors), expected);
    wait_for("writes are served again", || cluster.try_put(0, "after", "value").is_ok());
    for key in refused {
        assert!(connections[0].get(&key).await.unwrap().is_none(), "put {key} was applied");
    }
}
