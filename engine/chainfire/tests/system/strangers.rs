//! The peer port admits only the processes that have the cluster secret.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use test_support::hosts::Hosts;
use test_support::process::{run, try_run};
use test_support::wait::wait_for;

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM, base64, secret_setting};

const OPEN_CLIENTS: &str = "insecure_clients = true\n";

#[test]
fn an_open_peer_port_is_refused_with_the_command_that_makes_a_secret() {
    let mut cluster = Cluster::prepare(ChainFire, 1, "");
    let (open, command) = ("listen_peer = '0.0.0.0:0'\n", "`chainfire generate secret ");
    cluster.settings = open.to_owned();
    let refusal = cluster.check(0).unwrap_err();
    assert!(refusal.contains(command) && refusal.contains("`cluster_secret_file`"), "{refusal}");
    cluster.fails_to_start(0);
    cluster.wait_log(0, command);
    assert!(!cluster.data(0).exists());

    let file = cluster.dir.path().join("secret");
    let mut generate = Command::new(PROGRAM);
    run(generate.args(["generate", "secret"]).arg(&file));
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    assert!(try_run(&mut generate).unwrap_err().contains("it exists"));
    cluster.settings = format!("{open}cluster_secret_file = {file:?}");
    assert!(!cluster.check(0).unwrap().contains("peer port"));
    fs::write(&file, "short\n").unwrap();
    cluster.check(0).unwrap_err();

    cluster.settings = format!("{open}insecure_peers = true");
    assert!(cluster.check(0).unwrap().contains("`insecure_peers` is set"));
}

fn restart(cluster: &mut Cluster, hosts: &Hosts, member: usize, secrets: &[&str]) {
    cluster.settings = secret_setting(cluster.dir.path(), secrets) + OPEN_CLIENTS;
    cluster.boot_with(member, hosts.at(member + 1, Path::new(PROGRAM)));
}

/// Starts a process as member 3, which is down, on a host of its own and with an empty directory.
fn start_stranger(hosts: &Hosts, host: usize, secret: Option<&str>) -> Cluster {
    let mut stranger = Cluster::prepare(ChainFire, 3, "");
    (stranger.peers, stranger.clients) = (Hosts::peers(), Hosts::clients());
    for address in [&mut stranger.peers[2], &mut stranger.clients[2]] {
        *address = SocketAddr::from(([198, 18, 0, host as u8], address.port()));
    }
    stranger.settings = match secret {
        Some(name) => secret_setting(stranger.dir.path(), &[name]),
        None => "insecure_peers = true\n".to_owned(),
    } + OPEN_CLIENTS;
    stranger.boot_with(2, hosts.at(host, Path::new(PROGRAM)));
    wait_for("the stranger is up", || stranger.status(2).is_object());
    stranger
}

/// Each request waits five seconds for a leader, in which a stranger could join and catch up.
fn assert_shut_out(cluster: &Cluster, strangers: &[Cluster]) {
    cluster.put(0, "key", "ours");
    std::thread::scope(|scope| {
        for stranger in strangers {
            scope.spawn(|| stranger.try_put(2, "key", "theirs").unwrap_err());
            scope.spawn(|| {
                let range = json!({ "key": base64("key"), "serializable": true });
                stranger.call(2, "kv/range", &range).unwrap_err()
            });
        }
    });
    for stranger in strangers {
        assert_eq!(stranger.metric(2, "etcd_server_proposals_committed_total"), Some(0));
    }
    (0..2).for_each(|member| cluster.assert_value(member, "key", "ours"));
}

#[test]
fn a_stranger_reads_and_writes_nothing_before_during_and_after_a_rotation() {
    assert!(Hosts::rerun_on(5).is_none_or(|status| status.success()));
    let Some(hosts) = Hosts::of_this_process() else { return };
    let mut cluster = Cluster::prepare(ChainFire, 3, "");
    (cluster.peers, cluster.clients) = (Hosts::peers(), Hosts::clients());
    (0..3).for_each(|member| restart(&mut cluster, &hosts, member, &["old"]));
    cluster.wait_settled();
    cluster.kill(2);
    let mut strangers = [start_stranger(&hosts, 4, None), start_stranger(&hosts, 5, Some("wrong"))];
    assert_shut_out(&cluster, &strangers);

    (0..2).for_each(|member| restart(&mut cluster, &hosts, member, &["old", "new"]));
    restart(&mut cluster, &hosts, 0, &["new"]);
    assert_shut_out(&cluster, &strangers);

    // The former secret is now a wrong one.
    restart(&mut cluster, &hosts, 1, &["new"]);
    strangers[1].kill(2);
    strangers[1] = start_stranger(&hosts, 5, Some("old"));
    assert_shut_out(&cluster, &strangers);

    // Only the secret has kept them out: with it, the same process replaces member 3.
    strangers[1].kill(2);
    start_stranger(&hosts, 5, Some("new")).assert_value(2, "key", "ours");
}
