//! Handoffs at the numbers of `docs/flaredb/LIMITS.md`, and just above them.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::kv::group::handoff::NodeOwnership;

fn is_throttled(cluster: &mut Cluster) -> bool {
    cluster.group(1).ownership().outgoing.is_some_and(|out| out.throttled)
}

fn batches_in_flight(cluster: &mut Cluster) -> usize {
    let [data, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    cluster.group(2).mailbox.peek(&data).into_iter().flatten().count()
}

/// Writes more than a batch, and lets the target acknowledge those in flight.
fn write_and_deliver(cluster: &mut Cluster, now: u64) {
    ["a", "b", "c"].iter().for_each(|key| drop(cluster.apply(1, &set(key, &[0; 600], now))));
    cluster.round();
}

#[test]
fn six_batches_are_unacknowledged_while_records_are_copied() {
    let mut cluster = Cluster::new();
    cluster.fill(500);
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.round();
    assert_eq!(batches_in_flight(&mut cluster), 6);
}

#[test]
fn throttling_starts_at_the_eighth_batch_and_times_out_nine_times() {
    let (mut cluster, mut now) = (Cluster::new(), 1);
    cluster.start(1, 2, SlotRange::ALL, false);
    let mut batches = 0;
    while !is_throttled(&mut cluster) {
        write_and_deliver(&mut cluster, now);
        batches += batches_in_flight(&mut cluster);
    }
    assert_eq!((batches, batches_in_flight(&mut cluster)), (8, 1));
    for timeout_ms in [250, 500, 1000, 2000, 4000, 4000, 4000, 4000, 4000] {
        write_and_deliver(&mut cluster, now);
        for (elapsed, expected) in [(0, true), (timeout_ms, true), (1, false)] {
            now += elapsed;
            cluster.apply(1, &Write::AdvanceClock.encode(now));
            assert_eq!(is_throttled(&mut cluster), expected);
        }
    }
    assert!(cluster.group(1).ownership().failure.is_some());
}

#[test]
fn a_job_fails_when_its_unsent_names_exceed_32_mib() {
    let mut cluster = Cluster::new();
    cluster.start(1, 2, SlotRange::ALL, false);
    for count in 1..=33 {
        cluster.apply(1, &set(&"k".repeat((1 << 20) - 1000 + count), b"", 1));
        assert_eq!(cluster.group(1).ownership().failure.is_some(), count == 33);
    }
}

#[test]
fn a_batch_ends_with_the_record_that_reaches_120_kib() {
    for (bytes, batches) in [((120 << 10) - 64, 2), (120 << 10, 3)] {
        let (mut cluster, value) = (Cluster::new(), vec![0; bytes]);
        ["a", "b", "c"].iter().for_each(|key| drop(cluster.apply(1, &set(key, &value, 1))));
        let (to, range, batch_bytes) = (GroupId(2), SlotRange::ALL, Control::BATCH_BYTES);
        cluster.control(1, Control::Start { to, range, retire: false, batch_bytes });
        let [data, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
        let messages = cluster.group(2).mailbox.peek(&data).into_iter().flatten();
        assert_eq!(messages.filter(|(_, message)| message.len() > bytes).count(), batches);
    }
}

#[test]
fn throttling_starts_when_eight_batches_in_a_row_have_left_changes() {
    let mut cluster = Cluster::new();
    cluster.fill(2000);
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.round();
    (0..2000).for_each(|n| drop(cluster.apply(1, &set(&format!("key{n}"), &[0; 99], 1))));
    // Each acknowledgement lets the source send one more batch.
    for batches in 1..=8 {
        while !cluster.deliver(2, 1, usize::MAX) {
            assert!(cluster.deliver(1, 2, 100));
        }
        assert_eq!(is_throttled(&mut cluster), batches == 8, "{batches} batches");
    }
}

#[test]
fn a_job_fails_when_its_release_has_waited_10_seconds_for_locks() {
    let mut cluster = with_open_transaction();
    // Group 2 locks its key, and its vote is not delivered.
    assert!(cluster.deliver(1, 2, usize::MAX));
    cluster.start(2, 3, UPPER_HALF, false);
    while cluster.deliver(2, 3, usize::MAX) || cluster.deliver(3, 2, usize::MAX) {}
    for waited_ms in [0, 10_000, 10_001] {
        cluster.apply(2, &Write::AdvanceClock.encode(1 + waited_ms));
        let failure = cluster.group(2).ownership().failure;
        assert_eq!(failure.map(|it| it.contains("lock")), (waited_ms > 10_000).then_some(true));
    }
}

/// Starts a handoff of 1,200 batches from group 1, and returns the node of its leader.
fn long_handoff() -> (Cluster, Arc<NodeOwnership>) {
    let mut cluster = Cluster::new();
    let node = Arc::new(NodeOwnership::new(SlotMap::new(1)));
    cluster.group(1).node = Some(node.clone());
    (0..1200).for_each(|n| drop(cluster.apply(1, &set(&format!("key{n}"), &[0; 512], 1))));
    cluster.start(1, 2, SlotRange::ALL, false);
    (cluster, node)
}

/// Delivers the batches, and returns the entry for their acknowledgements if it widens the window.
fn widening_entry(cluster: &mut Cluster) -> Option<Bytes> {
    cluster.deliver(1, 2, usize::MAX);
    let [acks, _] = mail::packets(cluster.group(2), 2, 1, usize::MAX).unwrap();
    cluster.group(1).admit(&Op::Write(acks), 1).command().cloned()
}

#[test]
fn a_widening_adds_at_most_90_batches_up_to_256() {
    let (mut cluster, node) = long_handoff();
    node.allow_wide_handoffs(Some(1));
    let entry = widening_entry(&mut cluster).unwrap();
    for batches in [12, 24, 48, 96, 186, 256, 256] {
        cluster.apply(1, &entry);
        assert_eq!(batches_in_flight(&mut cluster), batches);
    }
}

/// Applies an entry to both replicas, and returns how `measure` has grown in each step of the
/// first.
fn steps(
    cluster: &mut Cluster,
    group: usize,
    entry: &Bytes,
    measure: fn(&Kv) -> usize,
) -> Vec<usize> {
    let [kv, other] = &mut cluster.0[group - 1];
    let mut sizes = vec![measure(kv)];
    kv.apply_entry(LogId::default(), entry, &mut Vec::new());
    sizes.push(measure(kv));
    while kv.is_entry_unfinished() {
        kv.continue_entry(&mut Vec::new());
        sizes.push(measure(kv));
    }
    apply(other, entry);
    assert_eq!(kv.digest(), other.digest());
    Vec::from_iter(sizes.windows(2).map(|pair| pair[1] - pair[0]))
}

#[test]
fn a_wide_window_is_sent_and_imported_one_batch_per_step() {
    let (mut cluster, node) = long_handoff();
    node.allow_wide_handoffs(Some(1));
    let entry = widening_entry(&mut cluster).unwrap();
    (0..3).for_each(|_| drop(cluster.apply(1, &entry)));
    // Each batch has one key of 512 bytes.
    let sent = steps(&mut cluster, 1, &entry, |kv| kv.mailbox.pending_bytes());
    assert!(sent.len() == 48 && sent.iter().all(|bytes| (512..1024).contains(bytes)), "{sent:?}");
    let [batches, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    let imported = steps(&mut cluster, 2, &batches, |kv| kv.partitions[0].table.len());
    assert_eq!((imported.iter().sum(), imported.iter().max()), (96, Some(&1)));
}

#[test]
fn no_window_widens_beside_8_mib_of_other_mail_on_its_shard() {
    let (mut cluster, node) = long_handoff();
    let other = cluster.group(3);
    other.node = Some(node.clone());
    other.use_mail();
    other.mailbox.send_large(GroupId(2), &vec![0; 8 << 20]).unwrap();
    other.publish_report();
    for (shards, widens) in [(2, false), (3, true)] {
        node.allow_wide_handoffs(Some(shards));
        assert_eq!(widening_entry(&mut cluster).is_some(), widens);
    }
}

#[test]
fn the_node_measures_the_rate_of_a_handoff() {
    let (mut cluster, node) = long_handoff();
    let [before, mut job] = [1, 2].map(|seconds| {
        cluster.round();
        cluster.group(1).publish_report();
        node.measure_copy_rates(Duration::from_secs(seconds));
        cluster.group(1).ownership().outgoing.unwrap()
    });
    let rate = node.copy_rate(GroupId(1));
    assert!(rate > 0 && rate == job.copied_bytes - before.copied_bytes, "{rate}");
    for (percent, rate, seconds) in [(25, 100, Some(30)), (25, 0, None), (0, 100, None)] {
        (job.copied_bytes, job.percent) = (1000, percent);
        assert_eq!(job.remaining_seconds(rate), seconds);
    }
}

#[test]
fn the_window_is_wide_only_while_the_leader_has_no_other_work() {
    let (mut cluster, node) = long_handoff();
    let windows = [false, true, true, true, true, true, false].map(|is_idle| {
        node.allow_wide_handoffs(is_idle.then_some(1));
        cluster.deliver(1, 2, usize::MAX);
        let [acks, _] = mail::packets(cluster.group(2), 2, 1, usize::MAX).unwrap();
        if let Some(entry) = cluster.group(1).admit(&Op::Write(acks.clone()), 1).command() {
            assert_eq!(entry, &[&b"\x01\x39\x01\0\0\0\0\0\0\0"[..], &acks].concat());
            assert_eq!(cluster.group(1).command_version(entry), 15);
        }
        cluster.deliver(2, 1, usize::MAX);
        // The other replica is on no such node, and restarts from a snapshot.
        let [leader, follower] = &mut cluster.0[0];
        follower.begin_snapshot();
        *follower = restore(1, &chunks(follower));
        assert_eq!(leader.digest(), follower.digest());
        batches_in_flight(&mut cluster)
    });
    assert_eq!(windows, [6, 12, 24, 48, 96, 96, 6]);
    cluster.settle();
    assert_eq!(cluster.group(2).export().count(), 1200);
}
