//! The cost of `WATCH` in a group whose leader proposes its own commands.

use std::iter::once;
use std::sync::Arc;

use super::*;
use crate::kv::format::hash::HASHED_BYTES;
use crate::kv::format::query;
use crate::kv::group::distributed::logged_read;
use crate::kv::group::handoff::NodeOwnership;

const KEY: &[u8] = b"k";

fn set_long() -> Bytes {
    set("k", "v".repeat(100_000).as_bytes(), 1)
}

/// Applies the leader's own command if one is due, and returns the reply to a cheap `WATCH`.
fn watch_cheaply(kv: &mut Kv) -> Vec<u8> {
    let node = NodeOwnership::new(SlotMap::new(1));
    kv.node = Some(Arc::new(node));
    HASHED_BYTES.set(0);
    if kv.next_deadline() == Some(0) {
        let own_command = kv.deadline_command(1).unwrap();
        apply(kv, &own_command);
    }
    let reply = apply(kv, &logged_read(&query::watch(1, once(KEY)), 1));
    assert!(HASHED_BYTES.get() < 10_000, "hashed {} bytes", HASHED_BYTES.get());
    reply.to_vec()
}

#[test]
fn no_watch_hashes_all_of_a_long_string() {
    let append = |tail: &[u8]| Write::Append { key: KEY, tail, bytes_max: 1 << 20 }.encode(1);
    let grow = append("v".repeat(100_000).as_bytes());
    for writes in [vec![set_long()], vec![append(b"v"), set_long()], vec![append(b"v"), grow]] {
        let kv = &mut new_group(1);
        writes.iter().for_each(|entry| drop(apply(kv, entry)));
        let before = watch_cheaply(kv);
        apply(kv, &append(b"v"));
        assert!(HASHED_BYTES.get() < 10_000, "hashed {} bytes", HASHED_BYTES.get());
        assert_ne!(watch_cheaply(kv), before);
        apply(kv, &set_long());
        watch_cheaply(kv);
    }
}

#[test]
fn a_restore_and_a_handoff_compute_the_sum() {
    let kv = &mut new_group(1);
    apply(kv, &set_long());
    // The first snapshot precedes the switch.
    for _ in 0..2 {
        kv.begin_snapshot();
        let mut copy = restore(1, &chunks(kv));
        assert_eq!(watch_cheaply(&mut copy), watch_cheaply(kv));
    }

    let mut cluster = Cluster::new();
    cluster.apply(1, &set_long());
    cluster.start(1, 2, SlotRange::ALL, false);
    cluster.settle();
    watch_cheaply(&mut cluster.0[1][0]);
}
