//! A fourth machine poses as a node that is down.

use test_support::hosts::Hosts;
use test_support::resp::text;

use super::*;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;

const OLD: &str = "the-cluster-secret-before-its-rotation";
const NEW: &str = "the-cluster-secret-after-its-rotation";
const WRONG: &str = "a-cluster-secret-that-no-member-knows";

/// Writes these secrets to a file, and returns the setting that names it.
fn secret_setting(path: PathBuf, secrets: &[&str]) -> String {
    fs::write(&path, secrets.join("\n")).unwrap();
    format!("cluster_secret_file = {path:?}\n")
}

/// Starts the binary as node 3 on the test's own host, with an empty directory.
fn start_stranger(site: &Site, cluster: &Cluster, secret: Option<&str>) -> Process {
    let protection = secret.map_or("insecure_peers = true\n".to_owned(), |secret| {
        secret_setting(site.path("secret"), &[secret])
    });
    let mut layout = cluster.layout.clone();
    let own_ip = Hosts::relays()[2].ip();
    (layout.peers[2], layout.clients[2]) = ((own_ip, 7100).into(), (own_ip, 7000).into());
    layout.settings = vec![format!("standalone = '{}'\n{protection}", site.client); 3];
    // It needs no password at its own ports.
    let toml = layout.toml(3, &site.path("data")).replace("password =", "#");
    fs::write(site.path("node.toml"), toml).unwrap();
    let mut command = flaredb_in(site.dir.path());
    command.args(["start", "--config", "node.toml"]);
    let mut stranger = Process::spawn(tools::without_settings(command), &site.path("log"));
    stranger.wait_for_output("is up");
    stranger
}

fn assert_stays_out(cluster: &Cluster, secret: Option<&str>) {
    let site = Site::new();
    let stranger = start_stranger(&site, cluster, secret);
    // Each command waits for the cluster before it fails.
    for line in ["GET key", "SET key stolen"] {
        let reply = site.call(line);
        assert!(matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    assert!(!stranger.output().contains("peer connected"), "{}", stranger.output());
}

#[test]
fn a_stranger_reads_and_writes_nothing_before_during_and_after_a_rotation() {
    let Some(_hosts) = Hosts::enter() else { return };
    let (mut cluster, dir) = (Cluster::prepare_small("strangers").with_hosts(), Site::new());
    let configure = |cluster: &mut Cluster, secrets: &[&str]| {
        cluster.layout.settings = vec![secret_setting(dir.path("secret"), secrets); 3];
    };
    configure(&mut cluster, &[OLD]);
    cluster.start_all();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.retry(&["SET", "key", "kept"]), text("OK"));
    cluster.process(3).terminate();
    let mut check = |cluster: &Cluster, secrets: &[Option<&str>]| {
        // Nodes 1 and 2 need each other for this.
        assert_eq!(client.retry(&["GET", "key"]), text("kept"));
        secrets.iter().for_each(|secret| assert_stays_out(cluster, *secret));
        assert_eq!(client.retry(&["GET", "key"]), text("kept"));
    };
    let restart = |cluster: &mut Cluster, node: usize, secrets: &[&str]| {
        cluster.process(node).terminate();
        configure(cluster, secrets);
        cluster.start_node(node);
        cluster.process(node).wait_for_output("peer connected");
    };
    check(&cluster, &[None, Some(WRONG)]);
    restart(&mut cluster, 1, &[OLD, NEW]);
    check(&cluster, &[None, Some(WRONG)]);
    restart(&mut cluster, 2, &[OLD, NEW]);
    [1, 2].into_iter().for_each(|node| restart(&mut cluster, node, &[NEW]));
    check(&cluster, &[None, Some(OLD)]);
    // Only the secret has kept that machine out.
    let site = Site::new();
    let _moved = start_stranger(&site, &cluster, Some(NEW));
    assert_eq!(site.connect().retry(&["GET", "key"]), text("kept"));
}
