//! The events, replicas and addresses that Sentinel clients get.

use std::net::SocketAddr;

use test_support::resp::{Connection, connect};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;

/// The rules that CLIENTS.md gives for connections to Sentinels.
const RULES: &str = "+sentinel +subscribe +ping +client|setinfo +client|setname \
                     &+* &-* &failover-end* &fix-slave-config";

fn log_in(addr: SocketAddr) -> Connection {
    let mut connection = connect(addr);
    wait_for("the user exists", || !connection.run("AUTH watcher secret").contains_error());
    connection
}

/// Waits until the replicas have these hosts, ports and flags.
fn wait_for_replicas(sentinel: &mut Connection, expected: [&str; 2]) {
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
    let addr = cluster.standalone_addr(1);
    connect(addr).run_ok(&format!("ACL SETUSER watcher on >secret {RULES}"));
    let mut sentinel = log_in(addr);
    let healthy = ["db-2.test 16379 slave", "db-3.test 16379 slave"];
    wait_for_replicas(&mut sentinel, healthy);
    let id = connect(cluster.standalone_addr(3)).run("SENTINEL MYID");
    let (mut by_name, mut by_pattern) = (log_in(addr), connect(addr));
    let mut cluster_client = connect(cluster.client(1));
    by_name.run_ok("SUBSCRIBE +switch-master");
    by_pattern.run_ok("PSUBSCRIBE ?sdown");
    cluster_client.run_ok("PSUBSCRIBE *");
    let mut expect_events = |channel: &str| {
        for instance in ["slave db-3.test:16379".to_owned(), format!("sentinel {id}")] {
            let text = format!("{instance} db-3.test 16379 @ mymaster db-1.test 16379");
            let event = by_pattern.receive().unwrap().flattened();
            assert_eq!(event, format!("pmessage ?sdown {channel} {text}"));
        }
    };

    cluster.kill(3);
    let switch = "message +switch-master mymaster db-3.test 16379 db-1.test 16379";
    assert_eq!(by_name.receive().unwrap().flattened(), switch);
    expect_events("+sdown");
    wait_for_replicas(&mut sentinel, [healthy[0], "db-3.test 16379 s_down,slave,disconnected"]);

    cluster.start_node(3);
    expect_events("-sdown");
    wait_for_replicas(&mut sentinel, healthy);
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
