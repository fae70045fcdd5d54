//! A backup has the acknowledged users, whatever a single node believes.

use test_support::hosts::{Hosts, PASSWORD};

use super::*;
use crate::support::cluster::Cluster;
use crate::support::node::retry_at;

fn acl(node: SocketAddr, line: &str) {
    retry_at(node, &format!("ACL {line}"));
}

fn users_in(file: &Path) -> Vec<&'static str> {
    let contents = fs::read(file).unwrap().escape_ascii().to_string();
    ["old", "new"].into_iter().filter(|name| contents.contains(&format!("user {name} "))).collect()
}

#[test]
fn a_node_that_is_cut_off_does_not_supply_the_users() {
    let Some(hosts) = Hosts::enter() else { return };
    let cluster = Cluster::prepare("cut-off-users").with_hosts().with_groups(2).started();
    let site = Site::new();
    let tool = |line: &str| {
        let mut command = flaredb_in(site.dir.path());
        command.args(line.split(' ')).arg(format!("--at={}", cluster.client(2)));
        run(command.env("FLAREDB_PASSWORD", PASSWORD))
    };
    let back_up = |flags: &str| {
        shows(&tool(&format!("backup file{flags}")).1, "saved 0 keys");
        users_in(&site.path("file"))
    };
    acl(cluster.client(1), "SETUSER old on");
    shows(&tool("admin group merge 1 2").1, "stays without slots");
    [(1, 2), (2, 1), (1, 3), (3, 1)].into_iter().for_each(|(from, to)| hosts.cut(from, to));
    acl(cluster.client(2), "DELUSER old");
    acl(cluster.client(2), "SETUSER new on");
    assert_eq!(["", " --per-group"].map(back_up), [["new"]; 2]);

    // Without the home group, nothing tells which copy is the latest.
    assert_eq!(tool("admin group destroy 1 --yes").0, 0);
    shows(&tool("backup file --per-group --timeout 1ms").1, "the copies of the nodes differ");
    assert!(back_up(" --per-group --skip-users").is_empty());
    hosts.heal();
    assert_eq!(["", " --per-group"].map(back_up), [["new"]; 2]);
}

#[test]
fn a_salvage_takes_the_users_from_the_log_if_their_file_is_older() {
    let site = Site::new();
    let mut node = site.start(flaredb(), "");
    acl(site.client, "SETUSER old on");
    let mut stale = Vec::new();
    wait_for("the user is stored", || {
        stale = fs::read(site.path("data/USERS")).unwrap();
        stale.windows(3).any(|name| name == b"old")
    });
    acl(site.client, "DELUSER old");
    acl(site.client, "SETUSER new on");
    node.terminate();
    fs::write(site.path("data/USERS"), stale).unwrap();
    assert_eq!(run(flaredb_in(site.dir.path()).args(["salvage", "file", "data"])).0, 0);
    assert_eq!(users_in(&site.path("file")), ["new"]);
}
