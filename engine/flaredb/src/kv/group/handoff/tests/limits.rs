//! Handoffs at the numbers of `docs/LIMITS.md`, and just above them.

use super::*;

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
