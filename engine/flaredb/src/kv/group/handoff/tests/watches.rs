//! The registrations of watched keys in snapshots and handoffs, and their limits.

use super::*;
use crate::kv::format::copy_flags::CopyFlags;
use crate::kv::format::query;
use crate::kv::group::distributed::logged_read;
use crate::kv::partition::watches::{LIFETIME_MS, REGISTRATIONS_MAX};

fn watch(key: &str, stamp: u64) -> Bytes {
    logged_read(&query::watch(stamp, [key.as_bytes()].into_iter()), stamp)
}

fn version(kv: &mut Kv, key: &str) -> Bytes {
    read(kv, &query::versions(1, [key.as_bytes()].into_iter()))
}

#[test]
fn a_handoff_keeps_registrations_and_repeats_no_token() {
    let mut cluster = Cluster::new();
    cluster.fill(100);
    let [written, kept] = ["key0", "key1"].map(|key| cluster.apply(1, &watch(key, 1)));
    cluster.apply(1, &set("key0", b"value", 1));
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.settle();
    assert!(routing::moved(&cluster.apply(1, &watch("key0", 1))).is_some());
    assert_ne!(cluster.apply(2, &watch("key0", 1)), written);
    assert_eq!(version(cluster.group(2), "key1"), kept);
}

#[test]
fn registrations_are_bounded_and_expire_in_an_idle_group() {
    let kv = &mut new_group(1);
    let all = (0..=REGISTRATIONS_MAX as u64).map(|n| apply(kv, &watch(&n.to_string(), 1 + n)));
    let versions = Vec::from_iter(all);
    assert_eq!(kv.partitions[0].watches.memory(), 96 * REGISTRATIONS_MAX);
    assert_ne!(version(kv, "0"), versions[0]);
    assert_eq!(apply(kv, &watch("1", 5000)), versions[1]);
    apply(kv, &Write::AdvanceClock.encode(5000 + LIFETIME_MS));
    assert_eq!(version(kv, "1"), versions[1]);
    assert_ne!(version(kv, "2"), versions[2]);
    let command = kv.deadline_command(kv.next_deadline().unwrap()).unwrap();
    apply(kv, &command);
    assert_eq!((kv.partitions[0].watches.memory(), kv.next_deadline()), (0, None));
}

#[test]
fn the_formats_of_command_version_14_are_fixed() {
    let (mut cluster, entry) = (Cluster::new(), watch("k", 1));
    cluster.apply(1, &set("k", b"v", 1));
    let watched = cluster.apply(1, &entry);
    let kv = cluster.group(1);
    kv.begin_snapshot();
    let chunks = chunks(kv);
    let mut copy = restore(1, &chunks);
    assert_eq!((copy.digest(), version(&mut copy, "k")), (kv.digest(), watched.clone()));

    let begin =
        Plan::begin(None, &Op::Write(Write::Take(b"k").encode(1)), &[(7629, GroupId(1))], 1);
    let begin = CopyFlags::new(true).append(&begin);
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.run_until_released();
    let [packet, _] = mail::packets(cluster.group(1), 1, 2, usize::MAX).unwrap();
    let release = cluster.group(2).admit(&Op::Write(packet), 1).command().unwrap().clone();
    assert_eq!([&entry, &begin, &release].map(|it| copy.command_version(it)), [14; 3]);
    let formats = [&entry[..], &watched, &chunks[2], &begin, &release].map(hex::encode);
    assert_eq!(formats[..], Vec::from_iter(include_str!("watches.hex").lines()));
}
