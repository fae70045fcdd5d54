//! Slow and blocked on-disk state machines. A call stalls after 8 s.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use engine::{AdminError, Limits, Outcome, Pending, RequestError};

use super::database::{count, count_to, start, start_with, wait_for_counts};
use super::*;

/// Returns the number of successful writes. All others must have been refused as busy.
fn successes(writes: impl IntoIterator<Item = Pending>) -> u64 {
    let succeeds = |write: Pending| match write.wait() {
        Err(RequestError::Busy { .. }) => 0,
        outcome => outcome.map(|_| 1).unwrap(),
    };
    Vec::from_iter(writes).into_iter().map(succeeds).sum()
}

#[test]
fn a_follower_catches_up_from_a_slow_snapshot() {
    let (mut cluster, databases) = start(3);
    cluster.stop(3);
    count_to(&cluster.client(1), 100);
    databases.iter().for_each(|database| database.delay("snapshot", 10_000));
    cluster.start(3);
    let mut total = 100;
    wait_for("the follower", || {
        total += successes([1, 2].map(|node| cluster.client(node).write(GROUP, "")));
        databases[3].get(GROUP).1 >= 100
    });
    wait_for_counts(&databases[1..=3], total);
}

#[test]
fn a_long_queue_is_no_stall() {
    let (cluster, databases) = start(3);
    databases.iter().for_each(|database| database.delay("apply", 5));
    let total = successes((0..3000).map(|n| cluster.client(1 + n / 1000).write(GROUP, "")));
    assert!(total > 0);
    wait_for_counts(&databases[1..=3], total);
}

const QUEUE_BYTES: usize = 256 << 10;
const WRITE_BYTES: usize = 16 << 10;
/// The budget of a shard, and what each of 24 groups may have beyond it.
const SHARD_BYTES: usize = 4 * QUEUE_BYTES + 24 * 2 * WRITE_BYTES;

/// Offers 24 MiB to 24 groups that node 1 leads, while `apply` blocks on the last node. Returns the
/// bytes that were not refused.
fn accepted_while_blocked(nodes: u64) -> usize {
    let (cluster, databases) = start_with(nodes, 25, |config| {
        let limits = Limits { wal_pending_bytes: QUEUE_BYTES, ..Limits::default() };
        Engine::builder(EngineConfig { limits, ..config })
    });
    (1..=25).for_each(|group| cluster.make_leader(1, GroupId(group)));
    let gate = databases[nodes as usize].block("apply", GroupId(24));
    let (client, mut writes) = (cluster.engine(1).client(), Vec::new());
    for number in 0..(24 << 20) / WRITE_BYTES as u64 {
        writes.push(client.write(GroupId(1 + number % 24), vec![0; WRITE_BYTES]));
        if number % 8 == 0 {
            wait_for("the other group", || cluster.client(1).write(GroupId(25), "").wait());
        }
    }
    drop(gate);
    let is_refused = |outcome: &Outcome| outcome.as_ref().is_err_and(RequestError::is_retryable);
    writes.into_iter().map(Pending::wait).filter(|it| !is_refused(it)).count() * WRITE_BYTES
}

#[test]
fn blocked_leaders_share_a_memory_budget() {
    let bytes = accepted_while_blocked(1);
    assert!((QUEUE_BYTES..=SHARD_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn blocked_followers_and_their_leaders_have_memory_budgets() {
    // The follower's queues and logs, and the leader's logs.
    let bytes = accepted_while_blocked(2);
    assert!((QUEUE_BYTES..=3 * SHARD_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn a_follower_with_entries_left_to_apply_declines_leadership() {
    let (cluster, databases) = start(3);
    cluster.make_leader(1, GROUP);
    count_to(&cluster.client(1), 1);
    wait_for_counts(&databases[1..=3], 1);
    let gate = databases[2].block("apply", GROUP);
    count_to(&cluster.client(1), 4);
    gate.wait_for_calls(1);
    let transfer = cluster.client(1).admin_step(GROUP, AdminStep::transfer(NodeId(2)).on_leader());
    assert_eq!(transfer.wait(), Err(RequestError::Refused(AdminError::NotTaken(NodeId(2))).into()));
    let status = cluster.client(2).admin_step(GROUP, AdminStep::status()).wait().unwrap();
    assert_eq!(status.applied, databases[2].get(GROUP).0);
    drop(gate);
    cluster.make_leader(2, GROUP);
}

#[test]
fn a_blocked_call_delays_neither_the_start_nor_the_shutdown() {
    let (mut cluster, [_, database, ..]) = start_with(1, 3, Engine::builder);
    cluster.stop(1);
    let gate = database.block("open", GROUP);
    cluster.start(1);
    wait_for("the other group", || cluster.client(1).write(NEIGHBOUR, "").wait());
    assert_eq!(cluster.client(1).read_stale(GROUP, "").wait(), Err(RequestError::Replaying));
    assert!(!cluster.client(1).admin_step(GROUP, AdminStep::status()).wait().unwrap().stopped);
    drop(gate);
    count_to(&cluster.client(1), 1);

    let gate = database.block("apply", GROUP);
    let write = cluster.client(1).write(GROUP, "");
    gate.wait_for_calls(1);
    let syncs = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&syncs);
    database.on("sync", move |_| {
        counted.fetch_add(1, SeqCst);
        Ok(())
    });
    cluster.stop(1);
    assert!(matches!(write.wait(), Err(RequestError::Uncertain { .. })));
    assert_eq!(syncs.load(SeqCst), 2);

    // The new run must wait for that call, or both would apply the entry.
    cluster.start(1);
    wait_for("the other group", || cluster.client(1).write(NEIGHBOUR, "").wait());
    assert_eq!(database.get(GROUP).1, 1);
    drop(gate);
    assert_eq!(count(&cluster.client(1)), 2);
}

#[test]
fn leadership_leaves_a_node_whose_threads_are_all_blocked() {
    let ((cluster, databases), idle) = (start_with(3, 65, Engine::builder), GroupId(65));
    cluster.make_leader(1, idle);
    let gate = databases[1].block("apply", GroupId(64));
    let _writes = Vec::from_iter((1..=64).map(|id| cluster.client(2).write(GroupId(id), "")));
    gate.wait_for_calls(64);
    wait_for("the transfers", || cluster.engine(1).view().shards()[0].groups_led.read() == 0);
    assert_eq!(successes((1..=3).map(|node| cluster.client(node).write(idle, ""))), 3);
    drop(gate);
    cluster.make_leader(1, idle);
}
