//! Nodes that are slow or half reachable lose their leaders, and are reported.

use std::thread;
use std::time::Duration;

use test_support::certs::peer_settings;
use test_support::hanging_disk::HangingDisk;
use test_support::hosts::Hosts;
use test_support::resp::{Connection, Reply, connect};
use test_support::wait::wait_for;

use crate::support::background::repeating;
use crate::support::cluster::Cluster;
use crate::support::monitored::{Monitored, wait_for_text};

/// Longer than the balancer waits before it gives leaders to a node.
const BALANCER_DELAY: Duration = Duration::from_secs(5);
/// Longer than the three probes after which a relayed connection returns to the direct path.
const PROBING_TIME: Duration = Duration::from_secs(5);
const MSET: [&str; 13] = ["MSET", "a", "1", "b", "1", "c", "1", "d", "1", "e", "1", "f", "1"];

fn prepare() -> Cluster {
    let mut cluster = Cluster::prepare_small("degraded").with_hosts().with_standalone();
    cluster.layout.snapshot_log_bytes = 1 << 20;
    cluster
}

/// Node 3 has the disk. Bind it after the nodes, so that it is dropped first.
fn start_with_disk() -> Option<(Monitored, HangingDisk)> {
    let cluster = prepare();
    let disk = HangingDisk::mount(&cluster.data(3))?;
    Some((Monitored::start(cluster, &[]), disk))
}

impl Monitored {
    fn connect(&self, node: usize) -> Connection {
        connect(self.cluster.standalone_addr(node))
    }

    /// The number of groups that each node leads, as node 1 sees it.
    fn leaders(&self) -> Vec<usize> {
        self.cluster.leader_counts(&[1, 2, 3])
    }

    /// Runs `work` while clients of nodes 1 and 2 write across groups. None may get an error.
    fn without_errors(&self, work: impl FnOnce()) {
        let client = |node| {
            let mut connection = self.connect(node);
            move || {
                assert_eq!(connection.call(&MSET).unwrap().text(), "OK");
                thread::sleep(Duration::from_millis(10));
            }
        };
        repeating(client(1), || repeating(client(2), work));
    }

    /// Waits until `status` fails because of the link between nodes 1 and 2.
    fn wait_until_relayed(&self) {
        let relayed = ["nodes 1 and 2 reach each other only through a relay"];
        wait_for_text(&relayed, || self.status(3).err().unwrap_or_default());
    }

    fn heal_without_errors(&self, hosts: &Hosts) {
        self.without_errors(|| {
            hosts.heal();
            wait_for("the direct path returns", || self.status(1));
        });
    }

    fn assert_leaders_leave_node_3(&self, cause: &str) {
        let problem = format!("node 3: {cause}, so leaders avoid it");
        wait_for_text(&[&problem], || self.status(1).err().unwrap_or_default());
        wait_for("the leaders leave", || self.leaders() == [3, 3, 0]);
        let won = || self.metric(3, "elections_won_total{core=\"0\"}").unwrap();
        let before = won();
        thread::sleep(BALANCER_DELAY);
        assert_eq!(won(), before, "the leaders stay away");
    }
}

#[test]
fn every_node_serves_every_key_while_one_link_is_cut() {
    let Some(hosts) = Hosts::enter() else { return };
    let (mut cluster, directory) = (prepare(), test_support::temp_dir());
    (cluster.layout.cores, cluster.layout.settings) = (2, peer_settings(directory.path()).into());
    let mut nodes = Monitored::start(cluster, &[]);
    hosts.cut(1, 2);
    hosts.cut(2, 1);
    nodes.wait_until_relayed();
    wait_for("the node that reaches both leads", || nodes.leaders() == [0, 0, 6]);
    for mut client in [1, 2, 3].map(|node| nodes.connect(node)) {
        assert_eq!(client.call(&MSET).unwrap().text(), "OK");
        assert_eq!(client.call(&["DBSIZE"]).unwrap(), Reply::Integer(6));
    }
    // Messages between the nodes take the relay too. These exceed its buffer.
    let (mut subscriber, mut publisher) = (nodes.connect(2), nodes.connect(1));
    subscriber.call(&["SUBSCRIBE", "news"]).unwrap();
    let message = "x".repeat(900_000);
    (0..4).for_each(|_| drop(publisher.call(&["PUBLISH", "news", &message]).unwrap()));
    (0..4).for_each(|_| assert!(subscriber.receive().unwrap().list()[2].text() == message));
    // A node returns with another number of cores, and a group splits.
    nodes.cluster.kill(2);
    nodes.cluster.layout.cores = 3;
    nodes.start_node(2);
    nodes.wait_until_relayed();
    nodes.wait_until_ready(2);
    nodes.cluster.admin(1, "group split 1").unwrap();
    assert_eq!(nodes.connect(2).retry(&["DBSIZE"]), Reply::Integer(6));
    nodes.heal_without_errors(&hosts);
}

#[test]
fn a_link_that_drops_large_packets_counts_as_cut() {
    let Some(hosts) = Hosts::enter() else { return };
    // Without TLS, whose certificates could fill a packet by themselves.
    let nodes = Monitored::start(prepare(), &[]);
    let (keys, value) = (nodes.cluster.key_of_each_group(), "x".repeat(2000));
    hosts.drop_large_packets(1, 2);
    for key in &keys {
        assert_eq!(nodes.connect(3).retry(&["SET", key, &value]).text(), "OK");
    }
    nodes.wait_until_relayed();
    let of_link =
        |name: &str| nodes.metric(1, &format!("{name}{{core=\"0\",peer=\"2\"}}")).unwrap();
    wait_for("node 1 has finished the handshake", || of_link("peer_up") == 1);
    let connects = of_link("peer_connects_total");
    thread::sleep(PROBING_TIME);
    wait_for("the node that reaches both leads", || nodes.leaders() == [0, 0, 6]);
    for mut client in [1, 2, 3].map(|node| nodes.connect(node)) {
        for key in &keys {
            assert_eq!(client.call(&["SET", key, &value]).unwrap().text(), "OK");
            assert_eq!(client.call(&["GET", key]).unwrap().text(), value);
        }
    }
    assert_eq!(
        (of_link("peer_up"), of_link("peer_connects_total")),
        (1, connects),
        "the path flaps"
    );
    nodes.heal_without_errors(&hosts);
}

#[test]
fn leaders_leave_a_node_that_loses_packets() {
    let Some(hosts) = Hosts::enter() else { return };
    let nodes = Monitored::start(prepare(), &[]);
    hosts.lose_packets(3);
    nodes.assert_leaders_leave_node_3("packet loss");
    nodes.without_errors(|| wait_for("balancers drop it", || nodes.get(3, "/servingz").0 == 503));
}

#[test]
fn leaders_leave_a_slow_disk_and_return_after_it_recovers() {
    let Some((nodes, mut disk)) = start_with_disk() else { return };
    nodes.without_errors(|| {
        disk.slow_down();
        nodes.assert_leaders_leave_node_3("slow disk");
    });
    disk.recover();
    wait_for_text(&["node 3 was recently impaired"], || nodes.status(1).unwrap_or_default());
    wait_for("the leaders return", || nodes.leaders() == [2, 2, 2]);
}

#[test]
fn a_follower_with_a_hanging_disk_is_reported() {
    let Some((mut nodes, mut disk)) = start_with_disk() else { return };
    // The slow disk makes it a follower in all groups.
    nodes.without_errors(|| {
        disk.slow_down();
        wait_for("the leaders leave", || nodes.leaders() == [3, 3, 0]);
        disk.recover();
        disk.hang();
        let parts = ["node 3: stalled disk", "6 under-replicated", "node 3 on a stalled disk"];
        wait_for_text(&parts, || nodes.status(2).err().unwrap_or_default());
        wait_for("it is not ready", || nodes.get(3, "/readyz").0 == 503);
        assert_eq!([1, 3].map(|node| nodes.get(node, "/servingz").0), [200, 503]);
    });
    nodes.cluster.process(3).wait_for_output("this node is impaired: stalled disk");
    nodes.cluster.process(1).wait_for_output("stalled disk on node 3");
}

#[test]
fn transactions_continue_when_the_disk_of_a_leader_hangs() {
    let Some((nodes, mut disk)) = start_with_disk() else { return };
    nodes.without_errors(|| {
        wait_for("the clients write", || {
            nodes.connect(1).call(&["GET", "a"]).unwrap() != Reply::Nil
        });
        disk.hang();
        wait_for("the leaders leave", || nodes.leaders() == [3, 3, 0]);
    });
}
