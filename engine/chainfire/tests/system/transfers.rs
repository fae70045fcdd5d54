//! Transfers of a snapshot that is larger than their window.

mod upgrade;

use std::fs;
use std::path::PathBuf;

use test_support::http;
use test_support::slow_links::SlowLinks;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::cluster::Kind::ChainFire;

const KEYS: usize = 32;
const STATE_BYTES: usize = 4 << 20;

fn value_of(key: usize) -> String {
    format!("{key:04}").repeat(STATE_BYTES / KEYS / 4)
}

/// Makes the two running members take a snapshot with an entry that `absent` lacks. The second call
/// compacts their logs up to the first.
fn snapshot_without(cluster: &Cluster, absent: usize) {
    let running = [1, 2].map(|offset| (absent + offset) % 3);
    cluster.put(running[0], "absent", &absent.to_string());
    for member in running {
        cluster.assert_value(member, "absent", &absent.to_string());
        // `Cluster::snapshot` would also decode the backup, which is slow.
        assert_eq!(cluster.send(member, &http::post("/v3/maintenance/snapshot", "{}")).0, 200);
    }
}

/// Kills a member and writes the keys. The others then compact the entries that it needs.
fn leave_behind(cluster: &mut Cluster, absent: usize) {
    cluster.kill(absent);
    snapshot_without(cluster, absent);
    for key in 0..KEYS {
        cluster.put((absent + 1) % 3, &key.to_string(), &value_of(key));
    }
    snapshot_without(cluster, absent);
}

fn newest_snapshot(cluster: &Cluster, member: usize) -> Option<PathBuf> {
    let entries = fs::read_dir(cluster.data(member).join("snapshots")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "snapshot")).max()
}

/// `before` is the newest snapshot that the member had while it was down.
fn assert_catches_up_by_snapshot(cluster: &Cluster, member: usize, before: Option<PathBuf>) {
    cluster.assert_value(member, "absent", &member.to_string());
    for key in [0, KEYS / 2, KEYS - 1] {
        cluster.assert_value(member, &key.to_string(), &value_of(key));
    }
    let received = newest_snapshot(cluster, member);
    assert_ne!(received, before);
    assert!(fs::metadata(received.unwrap()).unwrap().len() > STATE_BYTES as u64);
}

fn shows_progress(cluster: &Cluster, member: usize, phase: &str) -> bool {
    let (_, page) = cluster.page(member, "/metrics");
    let mut samples = page.lines().filter(|line| line.starts_with("chainfire_transfer_done_bytes"));
    samples.any(|line| line.contains(phase))
}

#[test]
fn a_transfer_completes_after_kills_of_its_receiver_and_its_sender() {
    let mut cluster = Cluster::prepare(ChainFire, 3, "");
    let links = SlowLinks::start(&cluster.peers);
    let boot = |cluster: &mut Cluster, member: usize| {
        cluster.settings = links.settings().remove(member);
        cluster.boot(member);
    };
    (0..3).for_each(|member| boot(&mut cluster, member));
    cluster.wait_settled();
    let [leader, other, receiver] = cluster.roles();
    leave_behind(&mut cluster, receiver);
    let receive_a_part = |cluster: &mut Cluster| {
        links.pause_after(STATE_BYTES / 4);
        boot(cluster, receiver);
        links.wait_until_paused();
        assert_eq!(newest_snapshot(cluster, receiver), None);
    };
    receive_a_part(&mut cluster);
    wait_for("both sides show the transfer", || {
        shows_progress(&cluster, receiver, "receiving")
            && [leader, other].iter().any(|member| shows_progress(&cluster, *member, "sending"))
    });
    cluster.kill(receiver);
    receive_a_part(&mut cluster);
    let sender = if cluster.is_leader(other) { other } else { leader };
    cluster.kill(sender);
    links.resume();
    assert_catches_up_by_snapshot(&cluster, receiver, None);
    wait_for("the transfer has ended", || !shows_progress(&cluster, receiver, "receiving"));
}
