//! Reads that run on pinned views, beside the writes of their group.

use engine::{Pending, RequestError};

use super::database::count_to;
use super::faults::FAILED;
use super::volume::{Volume, number, start};
use super::*;

/// Returns a read of the local replica that is blocked in its view.
fn block_read(client: &Client, volume: &Volume) -> Pending {
    volume.with(|state| (state.blocks_reads, state.slow_reads) = (true, 0));
    let read = client.read_stale(GROUP, "slow");
    wait_for("the read", || volume.with(|state| state.slow_reads == 1));
    read
}

#[test]
fn blocked_reads_delay_neither_writes_nor_other_groups() {
    let (cluster, [_, volume, ..]) = start(1);
    let client = cluster.client(1);
    volume.with(|state| state.blocks_reads = true);
    let reads = Vec::from_iter((0..400).map(|_| client.read(GROUP, "slow")));
    client.write(GROUP, "").wait().unwrap();
    wait_for("parallel reads", || volume.with(|state| state.slow_reads == 16));
    assert_eq!(number(client.read(NEIGHBOUR, "").wait()), 0);
    volume.with(|state| state.blocks_reads = false);
    assert!(reads.into_iter().all(|read| number(read.wait()) == 0), "they precede the write");
    assert_eq!(client.read(GROUP, "panic").wait(), Err(FAILED));
    assert_eq!(number(client.read(GROUP, "").wait()), 1);
}

#[test]
fn a_read_sees_exactly_the_earlier_writes_of_its_pipeline() {
    let (cluster, _) = start(3);
    let mut total = 0;
    for node in 1..=3 {
        let client = cluster.client(node);
        let pipeline = (0..200).map(|_| (client.write(GROUP, ""), client.read(GROUP, "")));
        for (write, read) in Vec::from_iter(pipeline) {
            total += 1;
            assert_eq!(number(write.wait().and(read.wait())), total);
        }
        let other = cluster.client(node % 3 + 1);
        assert_eq!(number(other.read_on_follower(GROUP, "").wait()), total);
    }
}

#[test]
fn a_restore_and_a_destruction_wait_for_the_views() {
    let (mut cluster, [.., volume]) = start(3);
    count_to(&cluster.client(1), 1);
    wait_for("the write", || volume.count(GROUP) == Some(1));
    cluster.stop(3);
    count_to(&cluster.client(1), 100);
    cluster.nodes.partition(&[NodeId(3)]);
    cluster.start(3);
    let client = cluster.client(3);
    let read = block_read(&client, &volume);
    cluster.nodes.heal();
    let status = || client.admin_step(GROUP, AdminStep::status()).wait().unwrap();
    wait_for("the start of the restore", || status().applied.0 == 0);
    assert_eq!(volume.count(GROUP), Some(1));
    volume.with(|state| state.blocks_reads = false);
    assert_eq!(number(read.wait()), 1);
    wait_for("the restore", || volume.count(GROUP) == Some(100));
    wait_for("a read", || client.read_stale(GROUP, "").wait());

    let read = block_read(&client, &volume);
    let admin = cluster.client(1).cluster_admin(TIMEOUT);
    admin.change_replicas(GROUP, None, Some(NodeId(3))).unwrap();
    assert_eq!(read.wait(), Err(RequestError::Stopped));
    assert_eq!(volume.count(GROUP), Some(100));
    volume.with(|state| state.blocks_reads = false);
    wait_for("the destruction", || volume.count(GROUP).is_none());
    assert!(!volume.with(|state| state.was_closed_in_use));
}

#[test]
fn a_read_that_hangs_ends_with_an_error() {
    let (dir, volume) = (temp_dir(), Volume::default());
    let config = EngineConfig { tick: Duration::from_millis(2), ..single(dir.path(), 1) };
    let engine = Engine::builder(config).disk_state_machine(volume.clone()).start().unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    let client = engine.client();
    assert_eq!(block_read(&client, &volume).wait(), Err(RequestError::Stopped));
    count_to(&client, 1);
    volume.with(|state| state.blocks_reads = false);
    engine.shutdown();
    assert!(!volume.with(|state| state.was_closed_in_use));
}
