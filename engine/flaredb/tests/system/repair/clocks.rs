//! Nodes that once ran with their clock a day ahead.

use super::*;

const DAY_NANOS: u64 = 86_400_000_000_000;

/// Starts a cluster, and restarts node 3 with the incarnation that such a clock gives it.
fn after_a_run_in_the_future(name: &str, action: &str) -> Cluster {
    let mut cluster = prepare(name);
    start_all(&mut cluster, action);
    write_keys(&cluster, "key", 10, 40);
    cluster.kill(3);
    let path = cluster.data(3).join("NODE");
    let identity = fs::read_to_string(&path).unwrap();
    let (rest, incarnation) = identity.split_once("incarnation ").unwrap();
    let ahead = incarnation.trim().parse::<u64>().unwrap() + DAY_NANOS;
    fs::write(path, format!("{rest}incarnation {ahead}\n")).unwrap();
    start(&mut cluster, 3, action);
    wait_until_witnessed(&cluster, 3);
    cluster
}

fn wait_until_rollback_is_detected(cluster: &mut Cluster) {
    cluster.process(3).wait_for_output("the data directory is an old copy");
}

#[test]
fn an_emptied_node_is_repaired_while_its_peers_keep_running() {
    let mut cluster = after_a_run_in_the_future("clock-emptied", "repair");
    cluster.wipe(3);
    start(&mut cluster, 3, "repair");
    wait_until_redundant(&cluster);
    cluster.kill(1);
    assert_keys(&cluster, "key", 10, 40);
}

#[test]
fn an_old_copy_does_not_repeat_the_incarnation_that_it_lacks() {
    let mut cluster = after_a_run_in_the_future("clock-copy", "fail");
    back_up(&mut cluster, 3, "fail");
    cluster.kill_all();
    put_back(&cluster, 3);
    [3, 1].into_iter().for_each(|node| start(&mut cluster, node, "fail"));
    wait_until_rollback_is_detected(&mut cluster);
}

#[test]
fn a_copy_from_the_future_is_detected_after_a_repair() {
    let mut cluster = after_a_run_in_the_future("clock-repaired", "repair");
    // After a second such run, the directory accepts every incarnation of today. It stores that
    // when a peer restarts.
    for node in [3, 1] {
        cluster.kill(node);
        start(&mut cluster, node, "repair");
        wait_until_witnessed(&cluster, node);
    }
    cluster.kill_all();
    fs::rename(cluster.data(3), cluster.data(3).with_extension("old")).unwrap();
    // No peer runs that could tell node 3 its last incarnation.
    [3, 1, 2].into_iter().for_each(|node| start(&mut cluster, node, "repair"));
    wait_until_redundant(&cluster);
    cluster.kill(3);
    put_back(&cluster, 3);
    start(&mut cluster, 3, "repair");
    wait_until_rollback_is_detected(&mut cluster);
    wait_until_redundant(&cluster);
}
