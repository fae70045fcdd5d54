//! Members that run out of file descriptors.

use test_support::descriptors::Exhausted;
use tokio::runtime::Runtime;

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

/// Enough to use up the spare WAL segments.
const WRITES_MAX: usize = 400;

#[test]
fn a_cluster_resumes_with_every_acknowledged_write() {
    let mut cluster = Cluster::start(ChainFire, 3, "snapshot_log_bytes = 1000000");
    let (runtime, value) = (Runtime::new().unwrap(), "v".repeat(256 << 10));
    let client = runtime.block_on(cluster.client(0));
    cluster.put(0, "key", "early");
    runtime.block_on(client.put("key", "early")).unwrap();

    let exhausted = [0, 1, 2].map(|member| Exhausted::in_process(cluster.process(member).pid()));
    let put = |key: &usize| runtime.block_on(client.put(&key.to_string(), &value)).is_ok();
    let acknowledged = (0..WRITES_MAX).take_while(put).count();
    (0..3).for_each(|member| cluster.wait_log(member, "Too many open files"));
    drop(exhausted);

    (0..3).for_each(|member| _ = cluster.put(member, "key", "later"));
    (0..3).for_each(|member| cluster.kill(member));
    cluster.boot_all();
    cluster.assert_value(0, "key", "later");
    cluster.assert_value(0, &(acknowledged - 1).to_string(), &value);
}
