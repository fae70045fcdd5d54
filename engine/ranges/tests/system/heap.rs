//! The effect of a node on the heap of its program.

#![cfg(target_env = "gnu")]

use ranges::kv::KeyValue;
use ranges::{Config, TestCluster};
use test_support::temp_dir;

/// The memory that the program has freed. A node without data uses far less than half of it.
const FREED_BYTES: u64 = 240 << 20;

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    value.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

/// Returns whether a node makes glibc release the gaps between the program's live blocks.
fn is_trimmed(adjust: fn(&mut Config)) -> bool {
    let blocks = Vec::from_iter((0..16_384).map(|_| vec![1u8; 16 << 10]));
    let _live = Vec::from_iter(blocks.into_iter().rev().step_by(16));
    let (before, dir) = (resident_bytes(), temp_dir());
    let cluster = TestCluster::with_config(dir.path(), 1, KeyValue, adjust).unwrap();
    // A split needs several turns of the thread that trims.
    cluster.split_at("m").unwrap();
    resident_bytes() < before - FREED_BYTES / 2
}

#[test]
fn a_node_leaves_the_heap_alone_by_default() {
    if !test_support::ran_in_own_process() {
        assert!(!is_trimmed(|_| {}));
    }
}

#[test]
fn a_node_trims_the_heap_if_the_program_asks() {
    if !test_support::ran_in_own_process() {
        assert!(is_trimmed(|config| config.trim_heap = true));
    }
}
