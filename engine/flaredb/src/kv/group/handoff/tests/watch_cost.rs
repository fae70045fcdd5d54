//! The cost of `WATCH` in a group whose leader proposes its own commands.

use std::iter::once;
use std::sync::Arc;

use super::*;
use crate::kv::format::hash::HASHED_BYTES;
use crate::kv::format::query;
use crate::kv::group::distributed::logged_read;
use crate::kv::group::handoff::NodeOwnership;

#[test]
fn only_the_first_watch_hashes_all_of_a_changing_string() {
    let (kv, node) = (&mut new_group(1), NodeOwnership::new(SlotMap::new(1)));
    node.set_common_version(COMMAND_VERSION);
    kv.node = Some(Arc::new(node));
    let key = &b"k"[..];
    let watch = logged_read(&query::watch(1, once(key)), 1);
    apply(kv, &set("k", "v".repeat(100_000).as_bytes(), 1));
    let before = apply(kv, &watch);
    let own_command = kv.deadline_command(1).unwrap();
    apply(kv, &own_command);

    HASHED_BYTES.set(0);
    apply(kv, &Write::Append { key, tail: b"v", bytes_max: 1 << 20 }.encode(1));
    assert_ne!(apply(kv, &watch), before);
    assert!(HASHED_BYTES.get() < 10_000, "hashed {} bytes", HASHED_BYTES.get());
}
