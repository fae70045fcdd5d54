//! A starting member learns the versions of its peers, and its own last incarnation.

use std::fs;

use test_support::temp_dir;
use test_support::wait::{wait_for, wait_for_async};

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;
use crate::support::{config, members, start};

const DAY_NANOS: u64 = 86_400_000_000_000;

#[tokio::test]
async fn the_version_of_a_member_that_is_down_is_remembered_and_passed_on() {
    let (dir, members) = (temp_dir(), members(3));
    let config = |id| config(id, &members, dir.path());
    let nodes = [start(config(1)).await, start(config(2)).await, start(config(3)).await];
    nodes[0].propose("entry").await.unwrap();
    wait_for_async("all versions are known", async || {
        nodes.iter().all(|n| n.status().command_version > 0)
    })
    .await;
    for node in &nodes {
        node.shutdown().await;
    }
    fs::remove_dir_all(config(1).data).unwrap();
    let nodes = [start(config(1)).await, start(config(2)).await];
    wait_for_async("both know member 3", async || {
        let statuses = nodes.each_ref().map(|node| node.status());
        statuses.iter().all(|status| status.members.voters.len() == 3 && status.command_version > 0)
    })
    .await;
}

/// Restarts member 2, and waits until its peers have stored the new incarnation.
fn restart(cluster: &mut Cluster) {
    let seen = |cluster: &Cluster| [0, 1].map(|peer| cluster.seen_incarnation(peer, 2));
    let before = seen(cluster);
    cluster.boot(2);
    wait_for("the peers store the incarnation", || {
        seen(cluster).iter().zip(&before).all(|(now, before)| now != before)
    });
    cluster.wait_healthy(2);
}

/// Runs member 2 once with the incarnation that a clock a day ahead gives it, and stops it.
fn after_a_run_in_the_future() -> Cluster {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    cluster.put(0, "key", "value");
    cluster.kill(2);
    let path = cluster.data(2).join("NODE");
    let identity = fs::read_to_string(&path).unwrap();
    let old = identity.lines().find_map(|line| line.strip_prefix("incarnation ")).unwrap();
    let ahead = old.parse::<u64>().unwrap() + DAY_NANOS;
    fs::write(path, identity.replace(old, &ahead.to_string())).unwrap();
    // The member has never run with a correct clock.
    fs::remove_file(cluster.data(2).join("PEERS")).unwrap();
    restart(&mut cluster);
    cluster.kill(2);
    cluster
}

#[test]
fn member_that_ran_with_its_clock_ahead_is_repaired_after_a_wipe() {
    let mut cluster = after_a_run_in_the_future();
    fs::remove_dir_all(cluster.data(2)).unwrap();
    restart(&mut cluster);
    cluster.kill(0);
    cluster.assert_value(2, "key", "value");
}

#[test]
fn copy_from_the_future_is_detected_after_a_repair() {
    let mut cluster = after_a_run_in_the_future();
    let (data, copy) = (cluster.data(2), cluster.dir.path().join("copy"));
    fs::rename(&data, &copy).unwrap();
    // No peer runs that could tell the member its last incarnation.
    [0, 1].into_iter().for_each(|member| cluster.kill(member));
    cluster.boot(2);
    wait_for("the member is up", || cluster.page(2, "/livez").0 == 200);
    [0, 1].into_iter().for_each(|member| cluster.boot(member));
    cluster.wait_healthy(2);
    cluster.kill(2);

    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    let detections = |cluster: &Cluster| cluster.log(2).matches("is an old copy").count();
    let before = detections(&cluster);
    cluster.boot(2);
    wait_for("the rollback is detected", || detections(&cluster) > before);
}
