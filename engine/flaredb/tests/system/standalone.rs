//! The standalone port of real processes, on which the cluster looks like one Redis server.

mod access;
mod batches;
mod contention;
mod databases;
mod failover;
mod keyspace;
mod notifications;
mod routing;
mod users;

use std::net::SocketAddr;
use std::process::Command;

use test_support::ports::dev_port;
use test_support::process::Process;
use test_support::resp::{Reply, connect, text};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::{PROGRAM, core_number, info_field};

#[test]
fn the_node_describes_itself_as_a_redis_server() {
    const DISABLED: &str = "ERR This instance has cluster support disabled";
    const NO_SUCH_DB: &str = "ERR DB index is out of range";
    let cluster = Cluster::start_standalone("identity");
    let ports = [
        (cluster.standalone_addr(2), "standalone", "0", "no"),
        (cluster.client(2), "cluster", "1", "yes"),
    ];
    for (addr, mode, flag, enabled) in ports {
        let (mut client, port) = (connect(addr), addr.port().to_string());
        assert_eq!(client.run("HELLO 2").list()[8..10], [text("mode"), text(mode)]);
        assert_eq!(info_field(addr, "redis_mode").unwrap(), mode);
        assert_eq!(info_field(addr, "cluster_enabled").unwrap(), flag);
        assert_eq!(info_field(addr, "tcp_port").unwrap(), port);
        assert_eq!(client.run("CONFIG GET cluster-enabled").list()[1], text(enabled));
        assert_eq!(client.run("CONFIG GET port").list()[1], text(&port));
        assert_eq!(client.run("ROLE").list()[0], text("master"));
        assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
        assert_eq!(client.run("SELECT 0"), text("OK"));
    }

    let mut client = connect(cluster.standalone_addr(2));
    assert_eq!(client.run("RESET"), text("RESET"));
    for (line, error) in [
        ("CLUSTER SLOTS", DISABLED),
        ("CLUSTER KEYSLOT a", DISABLED),
        ("CLUSTER HELP", DISABLED),
        ("CLUSTER x", "ERR unknown subcommand 'x'. Try CLUSTER HELP."),
        ("READONLY", DISABLED),
        ("READWRITE", DISABLED),
        ("ASKING", DISABLED),
        ("SELECT 16", NO_SUCH_DB),
        ("SELECT -1", NO_SUCH_DB),
    ] {
        assert_eq!(client.run(line), Reply::Error(error.to_owned()), "{line}");
    }

    let mut others = [cluster.standalone_addr(2), cluster.client(2)].map(connect);
    others.iter_mut().for_each(|other| assert_eq!(other.run("PING"), text("PONG")));
    client.run(&format!("CLIENT KILL LADDR {}", cluster.standalone_addr(2)));
    assert!(others[0].is_closed_soon());
    assert_eq!(others[1].run("PING"), text("PONG"));
}

#[test]
fn dev_prints_a_standalone_port() {
    let directory = temp_dir();
    let mut command = Command::new(PROGRAM);
    command.args(["dev", "--cores", "1", "--port", &dev_port().to_string(), "--data"]);
    command.arg(directory.path());
    let mut dev = Process::spawn(command, &directory.path().join("log"));
    dev.wait_for_output("Ctrl-C");
    let output = dev.output();
    let port = output.split_once("redis-cli -p ").unwrap().1.split(' ').next().unwrap();
    let addr = SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
    assert_eq!(info_field(addr, "redis_mode").unwrap(), "standalone");
    let mut client = connect(addr);
    assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
    dev.terminate();
    assert!(client.is_closed_soon());
}

#[test]
fn a_local_read_takes_one_turn_including_its_reply() {
    let cluster = Cluster::start_single("turns");
    let (addr, reads) = (cluster.standalone_addr(1), 200);
    let mut client = connect(addr);
    // Timers add turns to a slow round.
    wait_for("a round has no idle turns", || {
        let before = core_number(addr, "loop_iterations");
        for _ in 0..reads {
            client.run("GET key");
            // Otherwise the next request could share the turn of the completed send.
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
        (reads..reads * 3 / 2).contains(&(core_number(addr, "loop_iterations") - before))
    });
}
