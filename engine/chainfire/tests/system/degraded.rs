//! A slow, half-reachable, frozen or stopping member does not hurt the clients of the others.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::json;
use test_support::certs::peer_settings;
use test_support::hanging_disk::HangingDisk;
use test_support::hosts::Hosts;
use test_support::wait::wait_for;

use crate::support::client::Failure;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM, number};

/// Longer than the three probes after which a relayed connection returns to the direct path.
const PROBING_TIME: Duration = Duration::from_secs(5);

impl Cluster {
    fn start_on_hosts(hosts: &Hosts) -> Self {
        Self::start_on_hosts_with(hosts, peer_settings)
    }

    /// `settings` gets the cluster's directory, and returns the configuration of each member.
    fn start_on_hosts_with(hosts: &Hosts, settings: fn(&Path) -> [String; 3]) -> Self {
        let mut cluster = Self::prepare(ChainFire, 3, "");
        (cluster.peers, cluster.clients) = (Hosts::peers(), Hosts::clients());
        for (member, lines) in settings(cluster.dir.path()).into_iter().enumerate() {
            cluster.settings = lines + "insecure_clients = true";
            cluster.boot_with(member, hosts.at(member + 1, Path::new(PROGRAM)));
        }
        cluster.wait_settled();
        cluster
    }

    /// Starts three members, of which member 2 has the disk.
    /// Bind it after the cluster, so that it is dropped first.
    pub(super) fn start_with_disk(leader: usize) -> Option<(Self, HangingDisk)> {
        let mut cluster = Self::prepare(ChainFire, 3, "");
        let disk = HangingDisk::mount(&cluster.data(2))?;
        cluster.boot_all();
        cluster.make_leader(leader);
        Some((cluster, disk))
    }

    /// Writes through a healthy member until it reports that `member` has the `problem`.
    fn wait_until_avoided(&self, member: usize, problem: &str) {
        let (healthy, problem) = ((member + 1) % 3, format!("node {} has {problem}", member + 1));
        wait_for(&problem, || {
            self.try_put(healthy, "key", "value").is_ok()
                && self.page(healthy, "/readyz?verbose").1.contains(&problem)
                && !self.is_leader(member)
        });
    }
}

/// Returns the two addresses of each established peer connection on a member's host.
fn peer_sockets(hosts: &Hosts, member: usize) -> BTreeSet<Vec<String>> {
    let mut sockets = hosts.at(member + 1, Path::new("ss"));
    sockets.args(["-Htn", "state", "established", "sport = :7100 or dport = :7100"]);
    let addresses = |line: &str| Vec::from_iter(line.split_whitespace().skip(2).map(str::to_owned));
    test_support::process::run(&mut sockets).lines().map(addresses).collect()
}

fn assert_all_serve_through(cluster: &Cluster, bridge: usize, value: &str) {
    wait_for("the member that reaches both leads", || cluster.is_leader(bridge));
    cluster.wait_settled();
    (0..3).for_each(|member| _ = cluster.try_put(member, "key", value).unwrap());
}

fn heal_and_kill_bridge(cluster: &mut Cluster, hosts: &Hosts, bridge: usize) {
    hosts.heal();
    wait_for("the direct path returns", || peer_sockets(hosts, bridge).len() == 2);
    cluster.kill(bridge);
}

#[test]
fn every_member_serves_while_one_link_is_cut() {
    let Some(hosts) = Hosts::enter() else { return };
    let mut cluster = Cluster::start_on_hosts(&hosts);
    let [leader, cut_off, bridge] = cluster.roles();
    hosts.cut(leader + 1, cut_off + 1);
    hosts.cut(cut_off + 1, leader + 1);
    assert_all_serve_through(&cluster, bridge, "value");
    heal_and_kill_bridge(&mut cluster, &hosts, bridge);
    cluster.assert_value(cut_off, "key", "value");
}

#[test]
fn a_link_that_drops_large_packets_counts_as_cut() {
    let Some(hosts) = Hosts::enter() else { return };
    // Without TLS, whose certificates could fill a packet by themselves.
    let plaintext = |_: &Path| ["insecure_peers = true\n"; 3].map(String::from);
    let mut cluster = Cluster::start_on_hosts_with(&hosts, plaintext);
    let ([leader, cut_off, bridge], value) = (cluster.roles(), "x".repeat(2000));
    hosts.drop_large_packets(leader + 1, cut_off + 1);
    cluster.put(leader, "key", &value);
    assert_all_serve_through(&cluster, bridge, &value);
    // The bridge has its own two connections, and both halves of the relayed one.
    let relaying = wait_for("the connection is relayed", || {
        let sockets = peer_sockets(&hosts, bridge);
        if sockets.len() == 4 { Ok(sockets) } else { Err(sockets) }
    });
    thread::sleep(PROBING_TIME);
    assert!(relaying.is_subset(&peer_sockets(&hosts, bridge)), "the path flaps");
    heal_and_kill_bridge(&mut cluster, &hosts, bridge);
    cluster.assert_value(cut_off, "key", &value);
}

#[test]
fn leadership_leaves_a_member_that_loses_packets() {
    let Some(hosts) = Hosts::enter() else { return };
    let cluster = Cluster::start_on_hosts(&hosts);
    let [leader, ..] = cluster.roles();
    hosts.lose_packets(leader + 1);
    cluster.wait_until_avoided(leader, "packet loss");
}

#[test]
fn leadership_leaves_a_slow_disk_whose_recovery_is_noticed_without_writes() {
    let Some((mut cluster, mut disk)) = Cluster::start_with_disk(2) else { return };
    disk.slow_down();
    cluster.wait_until_avoided(2, "a slow disk");
    disk.recover();
    cluster.wait_settled();
    cluster.boot(2);
    cluster.assert_value(2, "key", "value");
}

#[test]
fn leadership_leaves_a_hanging_disk() {
    let Some((cluster, mut disk)) = Cluster::start_with_disk(2) else { return };
    disk.hang();
    cluster.wait_until_avoided(2, "a stalled disk");
}

#[test]
fn a_follower_reports_its_hanging_disk_even_if_a_peer_restarts() {
    let Some((mut cluster, mut disk)) = Cluster::start_with_disk(0) else { return };
    disk.hang();
    // The new incarnation goes into two files.
    cluster.boot(1);
    cluster.wait_until_avoided(2, "a stalled disk");
    let (code, text) = cluster.page(2, "/readyz");
    assert!(code == 503 && text.contains("this member has a stalled disk"), "{code} {text}");
}

#[test]
fn leases_that_are_renewed_through_followers_survive_a_frozen_leader() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let [leader, followers @ ..] = cluster.roles();
    let (pid, shared) = (cluster.process(leader).pid().to_string(), &cluster);
    let renew = |id: usize| {
        let (member, lease) = (followers[id % 2], json!({ "ID": id, "TTL": 3 }));
        shared.call(member, "lease/grant", &lease).unwrap();
        for _ in 0..8 {
            thread::sleep(Duration::from_millis(700));
            let reply = shared.call(member, "lease/keepalive", &json!({ "ID": id })).unwrap();
            assert_eq!(number(&reply["result"]["TTL"]), 3, "lease {id}: {reply}");
        }
    };
    thread::scope(|scope| {
        (1..=30).for_each(|id| drop(scope.spawn(move || renew(id))));
        wait_for("all leases exist", || {
            let all = shared.call(leader, "lease/leases", &json!({})).unwrap();
            all["leases"].as_array().is_some_and(|leases| leases.len() == 30)
        });
        test_support::process::run(Command::new("kill").args(["-STOP", &pid]));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn after_sigterm_each_request_is_served_or_not_taken() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let [leader, follower, _] = cluster.roles();
    let (mut writers, (stop, stopped)) = (Vec::new(), tokio::sync::watch::channel(()));
    for (number, member) in [leader, follower].repeat(8).into_iter().enumerate() {
        let (client, stopped) = (cluster.client(member).await, stopped.clone());
        let (key, mut acknowledged) = (number.to_string(), 1);
        client.put(&key, "").await.unwrap();
        writers.push(tokio::spawn(async move {
            while stopped.has_changed().is_ok() {
                match client.put(&key, "").await {
                    Err(Failure::Broken) if member == leader => break,
                    result => acknowledged += result.map(|_| 1).unwrap(),
                }
            }
            (key, acknowledged)
        }));
    }
    cluster.process(leader).terminate();
    assert!(cluster.process(leader).wait().success());
    drop(stop);
    let reader = cluster.client(follower).await;
    for writer in writers {
        let (key, acknowledged) = writer.await.unwrap();
        assert_eq!(reader.get(&key).await.unwrap().unwrap().version, acknowledged);
    }
}

#[test]
fn start_check_validates_without_starting() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let check = |cluster: &Cluster| {
        let mut command = Command::new(PROGRAM);
        command.args(["start", "--check", "--node", "1", "--config"]).arg(cluster.write_config(0));
        let output = command.arg("--data").arg(cluster.data(0)).output().unwrap();
        output.status.success().then_some(()).ok_or(String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!((check(&cluster), cluster.data(0).exists()), (Ok(()), false));
    cluster.boot_all();
    assert_eq!(check(&cluster), Ok(()), "beside the running member");
    cluster.name = "other";
    assert!(check(&cluster).unwrap_err().contains("of cluster"));
    cluster.settings =
        "tls = { domain = 'a', ca = 'no.pem', cert = 'no.pem', key = 'no.pem' }".into();
    assert!(check(&cluster).unwrap_err().contains("no.pem"));
}

#[test]
fn start_check_warns_about_an_unedited_example() {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/node.example.toml");
    let (mut command, dir) = (Command::new(PROGRAM), test_support::temp_dir());
    let [config, secret, data] = ["node.toml", "secret", "data"].map(|name| dir.path().join(name));
    let text = std::fs::read_to_string(example).unwrap();
    let text = text.replace("/etc/chainfire/cluster-secret", secret.to_str().unwrap());
    std::fs::write(&config, text).unwrap();
    command.args(["start", "--check", "--config"]).arg(config).arg("--data").arg(data);
    let mut check = || String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(check().contains("cannot load the cluster secret"), "{}", check());
    std::fs::write(&secret, "0123456789".repeat(4)).unwrap();
    assert!(check().contains("`example` is a placeholder"), "{}", check());
}
