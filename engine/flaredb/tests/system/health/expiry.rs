//! Leaders remove expired data from groups that get no requests.

use test_support::resp::connect;

use super::*;

/// Waits, without a request to any group, until these nodes hold almost no data.
fn wait_until_freed(nodes: &Monitored, which: &[usize]) {
    wait_for("the memory is freed", || {
        which.iter().all(|node| nodes.metric(*node, "memory_bytes").is_some_and(|b| b < 20_000))
    });
}

#[test]
fn expired_keys_of_one_group_do_not_keep_the_memory_full() {
    let limit = [("FLAREDB_MEMORY_BYTES_MAX", "500000")];
    let nodes = Monitored::start(Cluster::prepare("expiry"), &limit);
    let (tag, other, value) =
        (nodes.cluster.key_of(1), nodes.cluster.key_of(2), "v".repeat(100_000));
    let at_leader = |group: u64, words: &[&str]| {
        let leader = nodes.cluster.leader(group);
        ask(nodes.cluster.client(leader), words).unwrap_or(Reply::Nil)
    };
    let mut number = 0;
    wait_for_text(&["OOM"], || {
        number += 1;
        format!("{:?}", at_leader(1, &["SET", &format!("{{{tag}}}{number}"), &value, "EX", "3"]))
    });
    wait_until_freed(&nodes, &[1, 2, 3]);
    wait_for_text(&["OK"], || format!("{:?}", at_leader(2, &["SET", &other, "v"])));
    // Nothing is left to expire, so nothing more is proposed.
    nodes.wait_until_quiesced();
}

#[test]
fn keys_and_fields_expire_after_a_restart_and_under_a_new_leader() {
    let mut nodes = Monitored::start(Cluster::prepare("expiry-failover"), &[]);
    let (key, hash, value) = (nodes.cluster.key_of(1), nodes.cluster.key_of(2), "v".repeat(50_000));
    let write = |nodes: &Monitored| {
        nodes.write(&["HSET", &hash, "kept", "v"]);
        nodes.write(&["HSETEX", &hash, "PX", "1500", "FIELDS", "1", "field", &value]);
        nodes.write(&["SET", &key, &value, "PX", "1500"]);
    };
    write(&nodes);
    nodes.cluster.kill_all();
    (1..=3).for_each(|node| nodes.start_node(node));
    (1..=3).for_each(|node| nodes.wait_until_ready(node));
    wait_until_freed(&nodes, &[1, 2, 3]);

    write(&nodes);
    let leader = nodes.cluster.leader(1);
    nodes.cluster.kill(leader);
    wait_until_freed(&nodes, &Vec::from_iter((1..=3).filter(|node| *node != leader)));
    assert_eq!(nodes.write(&["HLEN", &hash]).integer(), 1);
}

/// One entry does not free a large hash.
#[test]
fn a_node_without_peers_frees_a_large_expired_hash() {
    let nodes = Monitored::start_single(Cluster::prepare("expiry-alone"));
    let mut client = connect(nodes.cluster.client(1));
    let fields: Vec<_> = (0..6000).map(|number| number.to_string()).collect();
    let words: Vec<_> =
        ["HSET", "hash"].into_iter().chain(fields.iter().map(String::as_str)).collect();
    assert_eq!(client.call(&words).unwrap().integer(), 3000);
    assert!(nodes.metric(1, "memory_bytes").unwrap() > 100_000);
    assert_eq!(client.call(&["PEXPIRE", "hash", "1000"]).unwrap().integer(), 1);
    wait_until_freed(&nodes, &[1]);
}
