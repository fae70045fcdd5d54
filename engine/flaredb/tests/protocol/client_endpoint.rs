//! With one client port per core, clients see each core as a node.

use std::net::{Ipv4Addr, SocketAddr};

use flaredb::config::Config;
use flaredb::server::node::Node;
use flaredb::slots::slot_of;
use test_support::ports::port_with;
use test_support::resp::{Connection, Reply, Value, connect};

use crate::common::one_node::{self, wait_until_ready};

/// The first of two free ports in a row.
fn two_ports() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port_with(&[1])))
}

fn config(dir: &std::path::Path, clients: &[SocketAddr]) -> Result<Config, String> {
    one_node::config(dir, clients, "client_endpoint = 'core'").map_err(|error| error.to_string())
}

/// Returns the first slot, last slot, port and node ID of each range in CLUSTER SLOTS.
fn owners(client: &mut Connection) -> Vec<(i64, i64, i64, Value)> {
    let integer = |value: &Value| Reply::try_from(value.clone()).unwrap().integer();
    let owner = |range: &Value| {
        let [first, last, owner] = range.items() else { panic!("{range:?}") };
        let [_, port, id @ Value::Scalar(b'$', _), _] = owner.items() else { panic!("{owner:?}") };
        (integer(first), integer(last), integer(port), id.clone())
    };
    client.run_exact("CLUSTER SLOTS").items().iter().map(owner).collect()
}

#[test]
fn clients_that_know_the_cluster_reach_the_right_core() {
    let dir = test_support::temp_dir();
    let first = two_ports();
    let node = Node::start(&config(dir.path(), &[first]).unwrap()).unwrap();
    let port = |core: u16| SocketAddr::new(first.ip(), first.port() + core);
    let mut streams = [0, 1].map(|core| connect(port(core)));
    wait_until_ready(&mut streams[0]);
    let owners = owners(&mut streams[1]);
    assert_eq!(owners.len(), 4, "neighbouring groups are of different cores: {owners:?}");
    let names = streams.each_mut().map(|stream| stream.run_exact("CLUSTER MYID"));
    assert_ne!(names[0], names[1]);
    let Value::Scalar(b'$', lines) = streams[1].run_exact("CLUSTER NODES") else {
        panic!("no nodes")
    };
    let lines = String::from_utf8(lines).unwrap();
    let own = lines.lines().find(|line| line.contains("myself")).unwrap();
    assert!(own.contains(&format!(":{}@", port(1).port())), "{lines}");

    for n in 0..200 {
        let key = format!("key{n}");
        let slot = i64::from(slot_of(key.as_bytes()));
        let owner = owners.iter().find(|(from, to, ..)| (*from..=*to).contains(&slot)).unwrap();
        let core = usize::try_from(owner.2 - i64::from(first.port())).unwrap();
        assert_eq!(owner.3, names[core]);
        assert_eq!(streams[core].run_exact(&format!("SET {key} {n}")), "+OK");
    }
    assert_eq!(node.metrics().total("mesh_requests"), Some(0), "no request crossed cores");
    // Either core serves any key.
    for stream in &mut streams {
        assert_eq!(stream.run_exact("GET key7"), "$7");
    }
    assert_eq!(node.metrics().total("mesh_requests"), Some(1));
    node.shutdown();
}

#[test]
fn ports_of_cores_must_not_be_those_of_other_nodes() {
    let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let dir = std::path::Path::new("/nowhere");
    assert!(config(dir, &[at(7001), at(7003)]).is_ok());
    let error = config(dir, &[at(7002), at(7001)]).unwrap_err();
    assert!(error.contains("shares a client port"), "{error}");
}
