//! The events, replicas and addresses that Sentinel clients get.

use std::net::SocketAddr;

use test_support::resp::{Connection, connect};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;

/// The rules that CLIENTS.md gives for connections to Sentinels.
const RULES: &str = "+sentinel +role +subscribe +ping +client|setinfo +client|setname \
                     &+* &-* &failover-end* &fix-slave-config";

fn log_in(addr: SocketAddr) -> Connection {
    let mut connection = connect(addr);
    wait_for("the user exists", || !connection.run("AUTH watcher secret").contains_error());
    connection
}

/// Waits until the replicas have these hosts, ports and flags.
fn wait_for_replicas(sentinel: &mut Connection, expected: &[String; 2]) {
    wait_for("the replicas are listed", || {
        let reply = sentinel.run_ok("SENTINEL REPLICAS mymaster");
        let listed = Vec::from_iter(reply.list().iter().map(|replica| {
            ["ip", "port", "flags"].map(|name| replica.field(name).unwrap().text()).join(" ")
        }));
        if listed == expected { Ok(()) } else { Err(reply.to_string()) }
    });
}

#[test]
fn a_survivor_announces_the_loss_and_the_return_of_a_node_at_its_advertised_address() {
    assert!(include_str!("../../../../docs/flaredb/CLIENTS.md").contains(RULES));
    let mut cluster = Cluster::prepare_small("sentinel-events").with_standalone();
    let setting = |node| format!("advertise_standalone = 'db-{node}.test:16379'\n");
    cluster.layout.settings = (1..=3).map(setting).collect();
    cluster.start_all();
    let master = wait_for("all nodes name an elected master", || {
        let ask = |node| connect(cluster.standalone_addr(node)).run("SENTINEL MASTER mymaster");
        let replies = [1, 2, 3].map(|node| ask(node).flattened());
        let names = |reply: &String, node: usize| {
            reply.contains(&format!("db-{node}.test")) && !reply.contains("config-epoch 0")
        };
        (1..=3).find(|node| replies.iter().all(|reply| names(reply, *node)))
    });
    let [kept, lost] = Vec::from_iter((1..=3).filter(|node| *node != master))[..] else { panic!() };
    let addr = cluster.standalone_addr(master);
    connect(addr).run_ok(&format!("ACL SETUSER watcher on >secret {RULES}"));
    let mut sentinel = log_in(addr);
    sentinel.run_ok("ROLE");
    let [at_master, at_kept, at_lost] =
        [master, kept, lost].map(|it| format!("db-{it}.test 16379"));
    let healthy = [format!("{at_kept} slave"), format!("{at_lost} slave")];
    wait_for_replicas(&mut sentinel, &healthy);
    let id = connect(cluster.standalone_addr(lost)).run("SENTINEL MYID");
    let (mut by_name, mut by_pattern) = (log_in(addr), connect(addr));
    let mut cluster_client = connect(cluster.client(master));
    by_name.run_ok("SUBSCRIBE +switch-master");
    by_pattern.run_ok("PSUBSCRIBE ?sdown");
    cluster_client.run_ok("PSUBSCRIBE *");
    let mut expect_events = |channel: &str| {
        for instance in [format!("slave db-{lost}.test:16379"), format!("sentinel {id}")] {
            let text = format!("{instance} {at_lost} @ mymaster {at_master}");
            let event = by_pattern.receive().unwrap().flattened();
            assert_eq!(event, format!("pmessage ?sdown {channel} {text}"));
        }
    };

    cluster.kill(lost);
    let switch = format!("message +switch-master mymaster {at_lost} {at_master}");
    assert_eq!(by_name.receive().unwrap().flattened(), switch);
    expect_events("+sdown");
    let down = format!("{at_lost} s_down,slave,disconnected");
    wait_for_replicas(&mut sentinel, &[healthy[0].clone(), down]);

    cluster.start_node(lost);
    expect_events("-sdown");
    wait_for_replicas(&mut sentinel, &healthy);
    connect(addr).run_ok("PUBLISH news first");
    assert_eq!(cluster_client.receive().unwrap().flattened(), "pmessage * news first");
}

#[test]
fn only_the_ready_check_of_ioredis_lacks_the_role() {
    let cluster = Cluster::start_single("sentinel-role");
    for (addr, library, expected) in [
        (cluster.standalone_addr(1), "ioredis", [false, true]),
        (cluster.standalone_addr(1), "jedis", [true, true]),
        (cluster.client(1), "ioredis", [true, true]),
    ] {
        let mut client = connect(addr);
        client.run_ok(&format!("CLIENT SETINFO LIB-NAME {library}"));
        let has_role = [(); 2].map(|()| client.run("INFO").text().contains("\nrole:master\r"));
        assert_eq!(has_role, expected, "{library} at {addr}");
    }
}
