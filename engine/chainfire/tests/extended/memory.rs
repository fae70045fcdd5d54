//! Freed memory returns to the system.

use serde_json::json;
use test_support::process::memory_bytes;
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, base64};

#[test]
fn the_memory_of_scattered_deletions_returns_to_the_system() {
    const KEYS: usize = 900;
    let mut cluster = Cluster::start(ChainFire, 1, "snapshot_log_bytes = 10000000000");
    let pid = cluster.process(0).pid();
    let used = || memory_bytes(pid, "RssAnon:");
    let (empty, value) = (used(), "v".repeat(130_000));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(cluster.client(0));
    for number in 0..KEYS {
        runtime.block_on(client.put(&format!("{}.{number}", number % 10), &value)).unwrap();
    }
    let range = json!({ "key": base64("1"), "range_end": base64(":") });
    cluster.call(0, "kv/deleterange", &range).unwrap();
    let compaction = json!({ "revision": cluster.put(0, "last", "1") as i64 });
    cluster.call(0, "kv/compaction", &compaction).unwrap();
    let kept = (KEYS / 10 * value.len()) as u64;
    wait_for("the memory is returned", || match used() {
        now if now < empty + 2 * kept + (24 << 20) => Ok(()),
        now => Err(format!("{} MiB for {} MiB of data", now >> 20, kept >> 20)),
    });
    cluster.assert_value(0, "0.500", &value);
}
