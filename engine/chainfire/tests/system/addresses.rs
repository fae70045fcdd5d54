//! Clusters whose members get new IP addresses.

use test_support::moving_hosts::Site;

use crate::support::cluster::{PROGRAM, secret_setting};

/// Returns the settings that admit the peers and the clients, which all have hosts of their own.
fn access(site: &Site) -> String {
    secret_setting(site.dir(), &["moving"]) + "insecure_clients = true"
}

/// Returns a `nodes` setting with these peer hosts, and `client` or the same hosts for clients.
fn nodes(ids: &[u64], hosts: &[String], client: Option<&str>) -> String {
    let entry = |(id, host): (&u64, &String)| {
        let client = client.unwrap_or(host);
        format!("{{ id = '{id}', peer = '{host}:2380', client = '{client}:2379' }}")
    };
    format!("nodes = [{}]\n", ids.iter().zip(hosts).map(entry).collect::<Vec<_>>().join(", "))
}

fn etcdctl(site: &Site, host: usize, command: &str, accept: impl Fn(&str) -> bool) -> String {
    let line = format!("--command-timeout 1s --endpoints {}:2379 {command}", site.ip(host));
    site.until("etcdctl", &line, accept)
}

/// Waits until every member serves old and new keys, and lists all members at these hosts.
fn check(site: &Site, hosts: &[String], step: &str) {
    for host in 1..=3 {
        etcdctl(site, host, "put other 1", |text| text.trim() == "OK");
        etcdctl(site, host, "get first", |text| text.contains("kept"));
        etcdctl(site, host, "member list", |text| {
            assert!(!text.contains("0.0.0.0"), "{text}");
            let urls = |host| format!("http://{host}:2380, http://{host}:2379, false");
            hosts.iter().all(|host| text.contains(&urls(host)))
        });
    }
    println!("{step}: served at {:?}", [1, 2, 3].map(|host| site.ip(host)));
}

/// Adds the member on host 3, and returns the IDs of all.
fn add_third(site: &Site, host: &str) -> [u64; 3] {
    etcdctl(site, 1, "put first kept", |text| text.trim() == "OK");
    let add = format!("--command-timeout 9s member add third --peer-urls http://{host}:2380");
    let added = etcdctl(site, 1, &add, |text| text.contains("added"));
    [1, 2, u64::from_str_radix(added.split_whitespace().nth(1).unwrap(), 16).unwrap()]
}

/// Starts a member. The files of the first two do not list the third.
fn start(site: &mut Site, host: usize, ids: &[u64], hosts: &[String], client: Option<&str>) {
    let (id, join) = (ids[host - 1], host == 3);
    let nodes = nodes(&ids[..host.max(2)], hosts, client);
    let listen = if client.is_some() { "listen_peer = '0.0.0.0:2380'" } else { "" };
    let access = access(site);
    site.start(host, &format!("node = '{id}'\njoin = {join}\n{access}\n{listen}\n{nodes}"));
}

#[test]
fn members_known_by_name_survive_new_addresses() {
    let Some(mut site) = Site::enter(PROGRAM, "etcdctl") else { return };
    let names = [1, 2, 3].map(|host| format!("node-{host}.test"));
    (1..=2).for_each(|host| start(&mut site, host, &[1, 2], &names, None));
    for host in 1..=2 {
        etcdctl(&site, host, "member list", |text| text.contains("node-2.test"));
    }
    assert!(site.log(1).contains("node-1.test:2380 does not resolve"), "{}", site.log(1));
    site.publish_names();
    let ids = add_third(&site, &names[2]);
    start(&mut site, 3, &ids, &names, None);
    check(&site, &names, "member added by name");
    for host in 1..=3 {
        site.renumber(host, 1);
        site.publish_names();
        // Member 2 keeps running: it started before its name resolved, and listens on the wildcard.
        if host != 2 {
            site.kill(host);
            start(&mut site, host, &ids, &names, None);
        }
        check(&site, &names, &format!("member {host} moved"));
    }
    (1..=3).for_each(|host| site.kill(host));
    (1..=3).for_each(|host| site.renumber_to_ipv6(host));
    site.publish_names();
    (1..=3).for_each(|host| start(&mut site, host, &ids, &names, None));
    check(&site, &names, "all moved");
}

#[test]
fn changed_files_win_over_stored_addresses() {
    let Some(mut site) = Site::enter(PROGRAM, "etcdctl") else { return };
    let ips = |site: &Site| [1, 2, 3].map(|host| site.ip(host));
    let restart = |site: &mut Site, host, ids: &[u64]| {
        let hosts = ips(site);
        start(site, host, ids, &hosts, Some("0.0.0.0"));
    };
    (1..=2).for_each(|host| restart(&mut site, host, &[1, 2]));
    let ids = add_third(&site, &site.ip(3));
    restart(&mut site, 3, &ids);
    check(&site, &ips(&site), "member added");
    (1..=3).for_each(|host| site.kill(host));
    (1..=3).for_each(|host| site.renumber(host, 1));
    (1..=3).for_each(|host| restart(&mut site, host, &ids));
    check(&site, &ips(&site), "all addresses and files changed");
    // Only the member's own file changes. Member 1 dials its peers; the third is dialled by them.
    for host in [1, 3] {
        site.kill(host);
        site.renumber(host, 2);
        restart(&mut site, host, &ids);
        check(&site, &ips(&site), &format!("member {host} moved"));
    }
}

#[test]
fn a_start_waits_for_the_names_that_it_binds() {
    let Some(mut site) = Site::enter(PROGRAM, PROGRAM) else { return };
    let names = "listen_peer = 'node-1.test:2380'\nlisten_client = 'node-1.test:2379'";
    let access = access(&site);
    site.start(1, &format!("node = 1\n{access}\n{names}\n{}", nodes(&[1], &[site.ip(1)], None)));
    site.wait_log(1, "does not resolve to an address of this host");
    site.publish_names();
    site.wait_log(1, "is up");
}
