//! A node's events, counters and stage timings.

use std::sync::mpsc;
use std::time::Duration;

use engine::{Engine, EngineConfig, Event, GroupId, NodeId};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::cluster::{Topology, start_counting};
use crate::support::single;

const GROUPS: u64 = 4;

/// Skips events until one matches.
fn wait_for_event(events: &engine::Events, what: &str, matches: impl Fn(&Event) -> bool) -> Event {
    wait_for(what, || events.wait(Duration::from_millis(50)).filter(&matches))
}

#[test]
fn a_node_tells_what_happens_and_counts_what_it_does() {
    let dir = temp_dir();
    let config = EngineConfig {
        shards: 2,
        segment_bytes: 256 << 10,
        snapshot_log_bytes: 16 << 10,
        ..single(dir.path(), GROUPS)
    };
    let engine = start_counting(config).unwrap();
    let (events, client) = (engine.events(), engine.client());
    assert!(engine.wait_for_leaders(TIMEOUT));
    for group in 1..=GROUPS {
        for _ in 0..40 {
            assert!(client.write(GroupId(group), vec![7; 1000]).wait().is_ok());
        }
        client.read(GroupId(group), vec![0]).wait().unwrap();
    }
    let taken = wait_for_event(&events, "a snapshot", |e| matches!(e, Event::SnapshotTaken { .. }));
    println!("{taken:?}");
    assert_eq!(events.lost(), 0);

    // Group 1 is on the other shard, so the write and its reply cross the mesh.
    let (done, result) = mpsc::channel();
    assert!(engine.run_on(0, move |shard| {
        let handle = shard.clone();
        shard.write(GroupId(1), vec![8; 10], move |outcome| {
            done.send((handle.shard(), outcome.is_ok())).unwrap();
        });
    }));
    assert_eq!(result.recv_timeout(TIMEOUT).unwrap(), (0, true));

    let metrics = engine.metrics();
    assert_eq!(metrics.total("proposals"), Some(40 * GROUPS + 1));
    assert_eq!(metrics.total("groups"), Some(GROUPS));
    assert_eq!(metrics.total("groups_led"), Some(GROUPS));
    assert_eq!(metrics.total("groups_faulted"), Some(0));
    for stage in ["queue", "batch", "wal", "commit", "apply", "reply"] {
        // A shard records its timings at the end of a turn, which may be after the reply.
        let durations = wait_for(stage, || metrics.stage(stage).filter(|it| it.count() > 0));
        assert!(durations.sum().as_secs() < 20, "{stage}: {:?}", durations.sum());
        println!("{stage}: {} times, median {:?}", durations.count(), durations.quantile(0.5));
    }
    // A sole voter replicates nothing.
    assert_eq!(metrics.stage("replicate").unwrap().count(), 0);
    let page = metrics.render();
    assert!(page.contains("flaredb_mesh_requests_total{core=\"0\"} 1\n"), "{page}");
    engine.shutdown();
}

#[test]
fn leaders_are_told_of() {
    let (cluster, second) = (Topology::new(2, 1), NodeId(2));
    let config = |node| EngineConfig { segment_bytes: 256 << 10, ..cluster.config(node) };
    let one = start_counting(config(1)).unwrap();
    let events = one.events();
    let two = start_counting(config(2)).unwrap();
    wait_for_event(&events, "the peer", |e| *e == Event::PeerUp { node: second });
    let elected = |e: &Event| matches!(e, Event::Leader { group: GroupId(1), leader: Some(_), .. });
    println!("{:?}", wait_for_event(&events, "a leader", elected));
    // Either node may lead. The stage ends when the follower acknowledges a durable append.
    let acks = |node: &Engine| node.metrics().stage("replicate").unwrap().count();
    wait_for("a follower's reply", || acks(&one) + acks(&two) > 0);
    two.shutdown();
    wait_for_event(&events, "the disconnect", |e| *e == Event::PeerDown { node: second });
    let none = |e: &Event| matches!(e, Event::Leader { group: GroupId(1), leader: None, .. });
    wait_for_event(&events, "the loss of the leader", none);
    let page = one.metrics().render();
    assert!(page.contains("flaredb_peer_up{core=\"0\",peer=\"2\"} 0\n"), "{page}");
}
