//! The Sentinel port and the replica port.

use test_support::resp::{ask, connect};
use test_support::wait::wait_for;

use crate::support::sentinel::{Nodes, next_event, subscribe_to_all, words};

#[test]
fn all_nodes_name_one_master_and_replace_it_only_when_it_is_lost() {
    let mut nodes = Nodes::start("sentinel-port");
    let old = nodes.wait_for_master(&[1, 2, 3]);
    let others = Vec::from_iter((1..=3).filter(|node| *node != old));
    let mut subscribers =
        Vec::from_iter(others.iter().map(|node| subscribe_to_all(nodes.sentinels[node - 1])));
    let mut master = connect(nodes.cluster.standalone_addr(old));
    master.retry(&["SET", "a", "1"]);
    master.run_ok("PUBLISH news first");
    let mut replica = connect(nodes.replicas[others[0] - 1]);
    assert_eq!(replica.retry(&["GET", "a"]).text(), "1");
    for write in ["SET a 2", "FLUSHALL", "FLARE.ONCE 1 1 SET a 2", "EVAL redis.call('DEL','a') 1 a"]
    {
        assert!(replica.run(write).contains_error(), "{write}");
    }
    assert!(replica.pipeline(&["MULTI", "DEL a", "EXEC"])[2].contains_error());
    assert_eq!(replica.run("EVAL return(redis.call('GET','a')) 1 a").text(), "1");

    nodes.cluster.kill(old);
    let new = nodes.wait_for_master(&others);
    let [from, to] = [old, new].map(|node| words(nodes.cluster.standalone_addr(node)));
    for subscriber in &mut subscribers {
        // The end of a tie in the first election may still be announced.
        let mut switches = std::iter::repeat_with(|| next_event(subscriber, "+switch-master"));
        let switch = switches.find(|text| !text.ends_with(&from));
        assert_eq!(switch, Some(format!("mymaster {from} {to}")));
    }
    let other = others.iter().find(|node| **node != new).unwrap();
    let role = |addr| connect(addr).run("ROLE").flattened();
    assert_eq!(role(nodes.replicas[other - 1]), format!("slave {to} connected 0"));
    let replica_words = words(nodes.replicas[other - 1]);
    assert_eq!(role(nodes.cluster.standalone_addr(new)), format!("master 0 {replica_words} 0"));

    nodes.cluster.start_node(old);
    wait_for("the node listens", || ask(nodes.sentinels[old - 1], &["PING"]).is_ok());
    assert_eq!(nodes.wait_for_master(&[1, 2, 3]), new);
}
