//! The versions and the undo journal of long strings.

use std::iter::{empty, once};
use std::sync::Arc;

use super::*;
use crate::kv::format::entry::{ExpireIf, SUM_FINGERPRINTS};
use crate::kv::format::hash::HASHED_BYTES;
use crate::kv::format::query;
use crate::kv::group::distributed::logged_read;
use crate::kv::group::handoff::NodeOwnership;
use crate::kv::partition::checked::checked;
use crate::kv::partition::types::Operation;

const KEY: &[u8] = b"k";
const LENGTH: usize = 100_000;

fn set_long() -> Bytes {
    set("k", "v".repeat(LENGTH).as_bytes(), 1)
}

fn switch() -> Bytes {
    codec::encode(SUM_FINGERPRINTS, 1, &[])
}

fn watch() -> Bytes {
    logged_read(&query::watch(1, once(KEY)), 1)
}

fn version(kv: &Kv) -> [u8; 8] {
    kv.partitions[0].version(KEY)
}

fn switched_group() -> Kv {
    let mut kv = new_group(1);
    apply(&mut kv, &set_long());
    apply(&mut kv, &switch());
    kv
}

/// Writes that change the string and keep its length.
fn edits() -> [Bytes; 5] {
    let command = |name: &str, args: &str| {
        Operation::encode_named(name, &Vec::from_iter(args.split(' ').map(str::as_bytes)))
    };
    [
        command("setbit", "k 8192 1"),
        Write::Expire { key: KEY, life: Life::In(100), when: ExpireIf::default() }.encode(1),
        command("bitfield", "k set u16 8185 7 incrby u8 8190 1 set u8 700000 0"),
        Write::SetRange { key: KEY, offset: 1022, part: b"part", bytes_max: 1 << 20 }.encode(1),
        Write::Persist(KEY).encode(1),
    ]
}

fn extensions() -> [Bytes; 2] {
    let (offset, bytes_max) = (LENGTH as u64 + 3000, 1 << 20);
    [
        Write::Append { key: KEY, tail: b"tail", bytes_max }.encode(1),
        Write::SetRange { key: KEY, offset, part: b"far", bytes_max }.encode(1),
    ]
}

#[test]
fn a_watch_after_a_change_hashes_only_the_changed_chunks() {
    let kv = &mut switched_group();
    let mut versions = vec![version(kv)];
    for entry in edits().into_iter().chain(extensions()) {
        HASHED_BYTES.set(0);
        apply(kv, &entry);
        let new = version(kv);
        apply(kv, &watch());
        assert!(HASHED_BYTES.get() < LENGTH / 10, "{} bytes", HASHED_BYTES.get());
        assert!(!versions.contains(&new));
        versions.push(new);

        kv.begin_snapshot();
        let copy = restore(1, &chunks(kv));
        assert_eq!((version(&copy), copy.digest()), (version(kv), kv.digest()));
    }
}

#[test]
fn a_checked_transaction_changes_the_string_in_place() {
    let kv = &mut switched_group();
    let address = |kv: &Kv| kv.partitions[0].live_record(KEY).unwrap().value().as_ptr();
    for entry in edits() {
        let (before, old, step) = (address(kv), version(kv), Step::Write(&entry).encode());
        apply(kv, &checked(transaction(1, empty(), once(&step[..]))));
        assert_eq!(address(kv), before);
        assert_ne!(version(kv), old);
    }
}

#[test]
fn a_rollback_undoes_edits_before_and_after_the_record_is_saved() {
    let kv = &mut switched_group();
    apply(kv, &watch());
    let before = (version(kv), kv.digest());
    let writes = edits().into_iter().chain(extensions()).chain([set_long()]).chain(edits());
    let writes = Vec::from_iter(writes);
    for count in 1..=writes.len() {
        let partition = &mut kv.partitions[0];
        let savepoint = partition.begin_speculation();
        writes[..count].iter().for_each(|it| partition.write_speculatively(it, &mut Vec::new()));
        partition.roll_back(savepoint);
        assert!(partition.deadlines.is_empty());
        assert_eq!((version(kv), kv.digest()), before, "{count} writes");
    }
}

#[test]
fn a_watched_string_keeps_its_version_through_the_switch_and_a_handoff() {
    let mut cluster = Cluster::new();
    cluster.apply(1, &set_long());
    cluster.apply(1, &watch());
    let watched = version(cluster.group(1));
    cluster.apply(1, &switch());
    assert_eq!(version(cluster.group(1)), watched);
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.round();
    cluster.apply(2, &switch());
    cluster.settle();
    for _ in 0..3 {
        assert_eq!(version(cluster.group(2)), watched);
        cluster.apply(2, &switch());
    }
}

#[test]
fn the_switch_has_a_fixed_format() {
    let (kv, node) = (&mut new_group(1), Arc::new(NodeOwnership::new(SlotMap::new(1))));
    kv.node = Some(Arc::clone(&node));
    apply(kv, &set_long());
    let sequential = hash(1, kv.partitions[0].live_record(KEY).unwrap().packed());
    assert_eq!(version(kv), (sequential | 1).to_le_bytes());
    assert_eq!(kv.next_deadline(), Some(0));

    let entry = kv.deadline_command(1).unwrap();
    assert_eq!(hex::encode(&entry), "013d0100000000000000");
    assert_eq!(kv.command_version(&entry), 15);
    apply(kv, &entry);
    assert_eq!(hex::encode(version(kv)), "dd736bbb94725ec3");
    assert_eq!(kv.next_deadline(), None);
    kv.begin_snapshot();
    assert_eq!(chunks(kv)[2], [20]);
}
