//! Clusters whose nodes are known by name, or get new IP addresses.

use test_support::certs::Authority;
use test_support::moving_hosts::Site;
use test_support::ports::addresses;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::files::SECRET_FILE;
use crate::support::node::{PROGRAM, wait_until_up};

/// Starts a node whose file lists these peer hosts, and `client` or the same hosts for clients.
fn start(site: &mut Site, node: usize, hosts: &[String], client: Option<&str>, more: &str) {
    let entry = |(host, id): (&String, usize)| {
        let client = client.unwrap_or(host);
        format!("{{ id = {id}, peer = '{host}:7100', client = '{client}:7000' }}")
    };
    let nodes = hosts.iter().zip(1..).map(entry).collect::<Vec<_>>().join(", ");
    let settings = format!(
        "node = {node}\nnodes = [{nodes}]\ncores = 2\ngroups = 4\npin = false\n\
         log_sync = 'dsync'\nsegment_bytes = '1MB'\npassword = 'secret'\n\
         on_wal_corruption = 'fail'\ninitial_autopilot = false\n\
         cluster_secret_file = {SECRET_FILE:?}\n{more}"
    );
    site.start(node, &settings);
}

fn redis(site: &Site, node: usize, command: &str, accept: impl Fn(&str) -> bool) {
    let host = site.ip(node).replace(['[', ']'], "");
    site.until("redis-cli", &format!("-c -h {host} -p 7000 -a secret {command}"), accept);
}

/// Waits until every node advertises all current addresses, and serves old and new keys.
fn check(site: &Site, step: &str) {
    let addresses =
        [1, 2, 3].map(|node| format!(" {}:7000@", site.ip(node).replace(['[', ']'], "")));
    for node in 1..=3 {
        redis(site, node, "CLUSTER NODES", |text| {
            assert!(!text.contains("0.0.0.0") && !text.contains(" :::"), "{text}");
            let text = text.replace(['[', ']'], "");
            addresses.iter().all(|address| text.contains(address)) && !text.contains("disconnected")
        });
        redis(site, node, "GET first", |text| text.trim() == "kept");
        // One key in each group.
        for key in ["a", "b", "c", "d"] {
            redis(site, node, &format!("SET {key} 1"), |text| text.trim() == "OK");
        }
    }
    println!("{step}: served at{}", addresses.concat().replace('@', ""));
}

#[test]
fn nodes_known_by_name_survive_new_addresses() {
    let Some(mut site) = Site::enter(PROGRAM, "redis-cli") else { return };
    let names = [1, 2, 3].map(|node| format!("node-{node}.test"));
    (1..=3).for_each(|node| start(&mut site, node, &names, None, ""));
    (1..=3).for_each(|node| redis(&site, node, "PING", |text| text.trim() == "PONG"));
    assert!(site.log(1).contains("node-2.test:7100 does not resolve"), "{}", site.log(1));
    site.publish_names();
    redis(&site, 1, "SET first kept", |text| text.trim() == "OK");
    check(&site, "names resolve late");
    for node in 1..=3 {
        site.renumber(node, 1);
        site.publish_names();
        // Node 2 keeps running: it started before its name resolved, and listens on the wildcard.
        if node != 2 {
            site.kill(node);
            start(&mut site, node, &names, None, "");
        }
        check(&site, &format!("node {node} moved"));
    }
    (1..=3).for_each(|node| site.kill(node));
    (1..=3).for_each(|node| site.renumber_to_ipv6(node));
    site.publish_names();
    for node in 1..=3 {
        let any = if site.ip(node).starts_with('[') { "[::]" } else { "0.0.0.0" };
        let more = format!("listen_client = '{any}:7000'\nhttp = 'node-{node}.test:9700'");
        start(&mut site, node, &names, None, &more);
    }
    check(&site, "all moved");
    site.until(PROGRAM, "status --at node-2.test:9700", |text| !text.is_empty());
}

#[test]
fn changed_files_win_over_stored_addresses() {
    let Some(mut site) = Site::enter(PROGRAM, "redis-cli") else { return };
    let ips = |site: &Site| [1, 2, 3].map(|node| site.ip(node));
    let restart = |site: &mut Site, node: usize, count: usize| {
        let hosts = &ips(site)[..count];
        start(site, node, hosts, Some("0.0.0.0"), if node == 3 { "join = true" } else { "" });
    };
    site.publish_names();
    [(1, 2), (2, 2), (3, 3)].into_iter().for_each(|(node, count)| restart(&mut site, node, count));
    redis(&site, 1, "SET first kept", |text| text.trim() == "OK");
    let add =
        "admin --at node-1.test:7000 node add 3 --peer node-3.test:7100 --client node-3.test:7000";
    site.until(PROGRAM, add, |text| text.contains("node 3 added"));
    check(&site, "node 3 added");
    (1..=3).for_each(|node| site.kill(node));
    (1..=3).for_each(|node| site.renumber(node, 1));
    [(1, 2), (2, 2), (3, 3)].into_iter().for_each(|(node, count)| restart(&mut site, node, count));
    check(&site, "all addresses and files changed");
    assert!(site.log(1).contains("replacing the stored addresses"), "{}", site.log(1));
    // Only the node's own file changes. Node 1 dials its peers; node 3 is dialed by them.
    for (node, count) in [(1, 2), (3, 3)] {
        site.kill(node);
        site.renumber(node, 2);
        restart(&mut site, node, count);
        check(&site, &format!("node {node} moved"));
    }
}

#[test]
fn a_start_waits_for_the_names_that_it_binds() {
    let Some(mut site) = Site::enter(PROGRAM, PROGRAM) else { return };
    let names = "http = 'node-1.test:9700'\nstandalone = 'node-1.test:6379'\n\
                 listen_peer = 'node-1.test:7100'\nlisten_client = 'node-1.test:7000'";
    let hosts = [site.ip(1)];
    start(&mut site, 1, &hosts, None, names);
    site.wait_log(1, "does not resolve to an address of this host");
    site.publish_names();
    site.wait_log(1, "is up");
    site.until(PROGRAM, "status --at node-1.test:9700", |text| !text.is_empty());
}

#[test]
fn clients_and_tools_get_the_host_names_that_certificates_have() {
    let Some(mut site) = Site::enter(PROGRAM, "redis-cli") else { return };
    let (authority, dir) = (Authority::new(), test_support::temp_dir());
    site.publish_names();
    for node in 1..=3 {
        // Each file has only its own node's name, so the peers must learn it.
        let mut hosts = [1, 2, 3].map(|node| site.ip(node));
        hosts[node - 1] = format!("node-{node}.test");
        let [cert, key, _] = authority.write_files(&hosts[node - 1], dir.path());
        let tls = format!("{{ cert = {cert:?}, key = {key:?} }}");
        let more = format!(
            "advertise_hostnames = true\nstandalone = '0.0.0.0:6379'\nhttp = '0.0.0.0:9700'\n\
             client_tls = {tls}\nhttp_tls = {tls}"
        );
        start(&mut site, node, &hosts, None, &more);
    }
    let dir = dir.path().display();
    let cacert = format!("--cacert {dir}/ca-node-1.test.pem");
    let expect = |port: u16, command: &str, part: &str| {
        let line = format!("--tls {cacert} -h {} -p {port} -a secret {command}", site.ip(1));
        site.until("redis-cli", &line, |text| text.replace('\n', " ").contains(part))
    };
    for node in [2, 3] {
        let (ip, name) = (site.ip(node), format!("node-{node}.test"));
        expect(7000, "CLUSTER NODES", &format!(" {ip}:7000@17000,{name} master "));
        expect(7000, "CLUSTER SHARDS", &format!("ip {ip} endpoint {name} hostname {name} "));
        expect(6379, "SENTINEL SENTINELS mymaster", &format!("ip {name} port 6379"));
    }
    // Any node may be the master, and the others are then its replicas.
    for node in 1..=3 {
        let part = format!("ip node-{node}.test port 6379");
        wait_for("the node is listed by its name", || {
            let lists = ["MASTERS", "REPLICAS mymaster"];
            let lists = lists.map(|list| expect(6379, &format!("SENTINEL {list}"), ""));
            lists.concat().replace('\n', " ").contains(&part)
        });
    }
    // It lists only the leaders of the two groups.
    expect(7000, "CLUSTER SLOTS", "8191 node-");
    expect(7000, "CLUSTER SLOTS", "16383 node-");
    expect(6379, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", ".test 6379");
    // One key in each group.
    expect(6379, "MSET a 1 b 2 c 3 d 4", "OK");
    let replies = ["a", "b", "c", "d"].map(|key| expect(7000, &format!("GET {key}"), "")).concat();
    assert!(replies.contains("MOVED ") && replies.contains(".test:7000"), "{replies}");

    let tool = |line: &str| site.until(PROGRAM, &format!("{line} {cacert}"), |_| true);
    tool("status --at node-2.test:9700");
    tool("admin --at node-2.test:7000 status");
    tool(&format!("backup {dir}/dump.rdb --at node-2.test:7000"));
    expect(6379, "FLUSHALL", "OK");
    tool(&format!("restore {dir}/dump.rdb --replace --at node-3.test:7000"));
    expect(6379, "MGET a b c d", "1 2 3 4");
}

#[test]
fn admin_commands_follow_nodes_that_have_just_moved_to_other_ports() {
    let mut cluster = Cluster::prepare_small("moved").with_groups(2).started();
    for takes_old_ports in [false, true] {
        (1..=3).for_each(|node| cluster.process(node).terminate());
        cluster.layout.peers = addresses(3);
        match takes_old_ports {
            true => cluster.layout.clients.rotate_left(1),
            false => cluster.layout.clients = addresses(3),
        }
        (1..=3).for_each(|node| cluster.start_node(node));
        (1..=3).for_each(|node| wait_until_up(cluster.client(node)));
        let report = cluster.admin(1, "check").unwrap();
        assert!(report.contains("6 replicas of 2 groups checked"), "{report}");
        let list = cluster.admin(2, "node list").unwrap();
        assert_eq!(list.matches(" up ").count(), 3, "{list}");
    }
}
