//! Blocking commands and moves across slots.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use test_support::resp::{Connection, Reply, command, connect};
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;

fn start(name: &str) -> Cluster {
    Cluster::prepare(name).with_standalone().with_groups(3).started()
}

fn receive(connection: &mut Connection) -> String {
    connection.receive().unwrap().flattened()
}

fn call(connection: &mut Connection, line: &str) -> String {
    connection.send(format!("{line}\r\n").as_bytes()).unwrap();
    receive(connection)
}

fn wait_for_blocked(addr: SocketAddr, count: u64) {
    let what = format!("{count} clients are blocked");
    wait_for(&what, || info_number(addr, "blocked_clients") == count);
}

/// Sends inline commands on a new connection, and waits until it is blocked.
fn block(addr: SocketAddr, lines: &str) -> Connection {
    let (before, mut connection) = (info_number(addr, "blocked_clients"), connect(addr));
    connection.send(format!("{lines}\r\n").as_bytes()).unwrap();
    wait_for_blocked(addr, before + 1);
    connection
}

/// Pushes exactly once, whatever happens to the leader.
fn push(nodes: &[SocketAddr], key: &str, element: &str) {
    let session = call(&mut connect(nodes[0]), "FLARE.SESSION OPEN");
    let reply = ClusterClient::new(nodes).once(&session, 1, &["RPUSH", key, element]);
    assert!(matches!(reply, Some(Reply::Integer(_))), "{reply:?}");
}

#[test]
fn blocking_commands_work_on_a_healthy_cluster() {
    let cluster = start("blocking");
    // The first scenario checks the slow log, so no other may precede it.
    for scenario in [
        a_blocked_client_is_listed_not_idle_and_can_be_unblocked,
        blocked_clients_of_all_nodes_are_served_in_order,
        a_large_command_waits_behind_a_blocked_one,
        a_blocked_client_that_leaves_much_input_behind_pops_nothing,
    ] {
        scenario(&cluster);
        (1..=3).for_each(|node| wait_for_blocked(cluster.standalone_addr(node), 0));
        assert_eq!(call(&mut connect(cluster.standalone_addr(1)), "FLUSHALL"), "OK");
    }
}

fn blocked_clients_of_all_nodes_are_served_in_order(cluster: &Cluster) {
    let addr = |node| cluster.standalone_addr(node);
    let mut producer = connect(addr(1));
    // With three groups, `bar`, `c` and `foo` are in different ones.
    let gone = block(addr(2), "BLPOP foo 0\r\nSET after-close 1");
    let mut first = block(addr(3), "SET before 1\r\nBRPOP bar c foo 0\r\nGET later");
    let mut second = block(addr(1), "BLMOVE foo bar LEFT LEFT 0");
    let mut third = block(addr(2), "BLPOP foo 0");
    let mut reader = block(addr(3), "XREAD BLOCK 0 STREAMS s{bar} s{foo} $ $");
    assert_eq!(receive(&mut first), "OK");
    drop(gone);
    wait_for_blocked(addr(2), 1);

    assert_eq!(call(&mut producer, "SET later 2"), "OK");
    for (element, waiter, reply) in
        [("a", &mut first, "foo a"), ("b", &mut second, "b"), ("c", &mut third, "foo c")]
    {
        assert_eq!(call(&mut producer, &format!("RPUSH foo {element}")), "1");
        assert_eq!(receive(waiter), reply);
        println!("RPUSH foo {element} served the next waiter: {reply}");
    }
    assert_eq!(receive(&mut first), "2");
    assert_eq!(call(&mut producer, "XADD s{foo} 1 f v"), "1-0");
    assert_eq!(receive(&mut reader), "s{foo} 1-0 f v");
    assert_eq!(call(&mut producer, "MGET before after-close"), "1 nil");
    assert_eq!(call(&mut producer, "BLPOP foo bar 1"), "bar b");

    let mut worker = block(addr(2), "BZPOPMIN marker 0");
    let script = ["EVAL", "return redis.call('ZADD', KEYS[1], 1, 'job')", "1", "marker"];
    assert_eq!(producer.call(&script).unwrap(), Reply::Integer(1));
    assert_eq!(receive(&mut worker), "marker job 1");

    let started = Instant::now();
    assert_eq!(call(&mut producer, "BZPOPMIN foo bar 0.05"), "nil");
    assert!(started.elapsed() >= Duration::from_millis(50));
}

fn a_large_command_waits_behind_a_blocked_one(cluster: &Cluster) {
    let mut client = connect(cluster.standalone_addr(1));
    let set = command(&["SET", "a", &"v".repeat(10_000_000)]);
    client.send(&[command(&["BLPOP", "foo", "1"]), set].concat()).unwrap();
    assert_eq!([(); 2].map(|()| receive(&mut client)), ["nil", "OK"]);
}

fn a_blocked_client_that_leaves_much_input_behind_pops_nothing(cluster: &Cluster) {
    let addr = cluster.standalone_addr(1);
    let set = command(&["SET", "a", &"v".repeat(10_000_000)]);
    let (mut leaving, mut evicted) = (block(addr, "BLPOP foo 0"), block(addr, "BLPOP foo 0"));
    leaving.send(&set).unwrap();
    drop(leaving);
    wait_for_blocked(addr, 1);
    // The node may close the connection before the last byte is sent.
    let _ = evicted.send(&set.repeat(4));
    wait_for_blocked(addr, 0);
    let mut producer = connect(addr);
    assert_eq!(call(&mut producer, "RPUSH foo x"), "1");
    assert_eq!(call(&mut producer, "EXISTS foo a"), "1");
}

fn a_blocked_client_is_listed_not_idle_and_can_be_unblocked(cluster: &Cluster) {
    let addr = cluster.standalone_addr(1);
    let mut waiter = block(addr, "CLIENT ID\r\nBLPOP foo 0\r\nBLPOP foo 0");
    let (id, mut idle) = (receive(&mut waiter), connect(addr));
    assert_eq!(call(&mut idle, "CONFIG SET timeout 1"), "OK");
    assert!(idle.is_closed_soon());

    let mut admin = connect(addr);
    assert_eq!(call(&mut admin, "CONFIG SET timeout 0"), "OK");
    assert!(call(&mut admin, &format!("CLIENT LIST ID {id}")).contains(" flags=b "));
    assert_eq!(call(&mut admin, &format!("CLIENT UNBLOCK {id}")), "1");
    assert_eq!(receive(&mut waiter), "nil");
    wait_for_blocked(addr, 1);
    assert_eq!(call(&mut admin, &format!("CLIENT UNBLOCK {id} ERROR")), "1");
    assert_eq!(receive(&mut waiter), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    assert_eq!(call(&mut admin, &format!("CLIENT UNBLOCK {id}")), "0");
    assert!(!call(&mut admin, "SLOWLOG GET").contains("blpop"));
}

#[test]
fn a_blocked_client_is_served_after_a_split_and_a_failover() {
    let mut cluster = start("blocking-failover");
    let mut at_leader = None;
    wait_for("the leader blocks the client, and another node redirects it", || {
        let leader = cluster.owner("foo").1;
        let redirect = call(&mut connect(cluster.client(leader % 3 + 1)), "BLPOP foo 0.001");
        let mut connection = connect(cluster.client(leader));
        // The replies show whether the leader has changed before BLPOP was parsed.
        let is_served = call(&mut connection, "LLEN foo\r\nBLPOP foo 0") == "0";
        at_leader = Some((connection, cluster.client(leader)));
        is_served && redirect.starts_with("MOVED 12182 ")
    });
    let (mut waiter, addr) = at_leader.unwrap();
    let group = cluster.owner("foo").0;
    cluster.admin(1, &format!("group split {group} --slot 12000")).unwrap();
    push(&cluster.layout.clients, "foo", "a");
    let reply = receive(&mut waiter);
    println!("after the split, the client of {addr} got: {reply}");
    assert!(reply == "foo a" || reply.starts_with("MOVED "), "{reply}");

    let leader = cluster.owner("foo").1;
    let survivors = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut waiter = block(cluster.standalone_addr(survivors[0]), "BRPOP bar {foo}2 0");
    let _lost = block(cluster.standalone_addr(leader), "BLPOP {foo}2 0");
    cluster.kill(leader);
    push(&survivors.map(|node| cluster.client(node)), "{foo}2", "b");
    let reply = receive(&mut waiter);
    println!("after the leader was killed, the client got: {reply}");
    assert_eq!(reply, "{foo}2 b");
}
