//! Handoffs of collections.

use super::*;
use crate::kv::format::kind::Kind;
use crate::kv::group::tests::collections::workload::{Workload, contents, large};

const TAGS: u64 = 3;

fn owner(cluster: &mut Cluster, tag: u64) -> Option<u64> {
    let slot = slot_of(tag.to_string().as_bytes());
    (1..=GROUPS).find(|group| cluster.group(*group).slots().contains(slot))
}

fn pages(cluster: &mut Cluster, group: u64) -> usize {
    cluster.group(group).partitions.iter().map(|partition| partition.fields.table.len()).sum()
}

/// Moves slots between groups during random writes, and compares with a group that keeps its slots.
fn run(seed: u64) {
    let (mut cluster, mut reference) = (Cluster::new(), new_group(1));
    let mut workload = Workload::new(seed);
    for range in [SlotRange::ALL, UPPER_HALF, SlotRange::ALL] {
        let mut write = |cluster: &mut Cluster, workload: &mut Workload| {
            let tag = workload.below(TAGS);
            if let Some(group) = owner(cluster, tag) {
                let entry = workload.write(tag);
                assert_eq!(cluster.apply(group, &entry), apply(&mut reference, &entry), "{seed}");
            }
        };
        (0..100).for_each(|_| write(&mut cluster, &mut workload));
        let from = owner(&mut cluster, 0).unwrap();
        let (to, batch_bytes) = (from % GROUPS + 1, 4096 << workload.below(2));
        let start = Control::Start { to: GroupId(to), range, retire: false, batch_bytes };
        assert_eq!(cluster.control(from, start), "");
        let mut rounds = 0;
        while let Some(outgoing) = cluster.group(from).ownership().outgoing {
            (0..4).filter(|_| !outgoing.throttled).for_each(|_| write(&mut cluster, &mut workload));
            cluster.round();
            rounds += 1;
            if rounds % 16 == 5 {
                for group in [from, to] {
                    let replica = &mut cluster.0[group as usize - 1][1];
                    replica.begin_snapshot();
                    *replica = restore(group, &chunks(replica));
                }
            }
        }
        assert!(rounds > 2, "{rounds}");
        cluster.settle();
        assert_eq!(cluster.group(from).ownership().failure, None);
    }
    let advance = Write::AdvanceClock.encode(workload.now);
    for _ in 0..10 {
        (1..=GROUPS).for_each(|group| drop(cluster.apply(group, &advance)));
        apply(&mut reference, &advance);
    }
    assert!(cluster.0.iter().all(|[leader, follower]| leader.digest() == follower.digest()));
    let stored: usize = (1..=GROUPS).map(|group| pages(&mut cluster, group)).sum();
    assert_eq!(stored, reference.partitions[0].fields.table.len(), "{seed}: leaked pages");
    for tag in 0..TAGS {
        let group = owner(&mut cluster, tag).unwrap();
        for key in Workload::keys(tag) {
            let [found, expected] =
                [cluster.group(group), &mut reference].map(|kv| contents(kv, &key, workload.now));
            assert!(found == expected, "{seed}: {} differs", key.escape_ascii());
        }
    }
}

#[test]
fn handoffs_change_no_reply_and_no_collection() {
    test_support::settings::seeds(2).for_each(run);
}

#[test]
fn a_large_collection_is_copied_and_freed_in_small_steps() {
    for kind in Kind::ALL {
        let mut cluster = Cluster::new();
        large(kind, b"k").for_each(|entry| drop(cluster.apply(1, &entry)));
        let (expected, total) = (contents(cluster.group(1), b"k", 1), pages(&mut cluster, 1));
        apply(&mut cluster.0[0][1], &Write::AdvanceClock.encode(1));
        let (range, batch_bytes) = (SlotRange::ALL, 32 << 10);
        cluster.control(1, Control::Start { to: GroupId(2), range, retire: false, batch_bytes });
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for (from, to) in [(1, 2), (2, 1), (1, 1), (2, 2)] {
                let Some(packets) = mail::packets(cluster.group(from), from, to, usize::MAX) else {
                    continue;
                };
                is_busy = true;
                assert!(packets[0].len() < 256 << 10, "{kind:?}: {} bytes", packets[0].len());
                for (group, packet) in [to, from].into_iter().zip(packets) {
                    let before = pages(&mut cluster, group);
                    cluster.apply(group, &packet);
                    let change = pages(&mut cluster, group).abs_diff(before);
                    assert!(change <= 512, "{kind:?}: one entry changed {change} pages");
                }
            }
        }
        assert_eq!([1, 2].map(|group| pages(&mut cluster, group)), [0, total]);
        assert!(contents(cluster.group(2), b"k", 1) == expected);
    }
}
