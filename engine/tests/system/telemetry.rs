//! What a node tells of itself: events as they happen, counters and timings that add up.

use std::sync::mpsc;
use std::time::Duration;

use engine::{Engine, EngineConfig, Event, GroupId, NodeId};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::{Count, member, nodes, single};

const GROUPS: u64 = 4;

/// Reads events until one is found.
fn hear(events: &engine::Events, what: &str, is_it: impl Fn(&Event) -> bool) -> Event {
    wait_for(what, || events.wait(Duration::from_millis(50)).filter(&is_it))
}

#[test]
fn a_node_tells_what_happens_and_counts_what_it_does() {
    let folder = temp_dir();
    let config = EngineConfig {
        shards: 2,
        segment_bytes: 256 << 10,
        snapshot_log_bytes: 16 << 10,
        ..single(folder.path(), GROUPS)
    };
    let builder = Engine::builder(config).state_machine(|_| Box::<Count>::default());
    let engine = builder.start().unwrap();
    let (events, client) = (engine.events(), engine.client());
    assert!(engine.wait_for_leaders(TIMEOUT));
    for group in 1..=GROUPS {
        for _ in 0..40 {
            assert!(client.write(GroupId(group), vec![7; 1000]).wait().is_ok());
        }
        client.read(GroupId(group), vec![0]).wait().unwrap();
    }
    let taken = hear(&events, "a snapshot", |e| matches!(e, Event::SnapshotTaken { .. }));
    println!("{taken:?}");
    assert_eq!(events.lost(), 0);

    // A callback on a shard asks a group of the other one: over the mesh and back.
    let (done, heard) = mpsc::channel();
    assert!(engine.run_on(0, move |shard| {
        let asked = shard.clone();
        shard.write(GroupId(1), vec![8; 10], move |outcome| {
            done.send((asked.shard(), outcome.is_ok())).unwrap();
        });
    }));
    assert_eq!(heard.recv_timeout(TIMEOUT).unwrap(), (0, true));

    let metrics = engine.metrics();
    assert_eq!(metrics.total("proposals"), Some(40 * GROUPS + 1));
    assert_eq!(metrics.total("groups"), Some(GROUPS));
    assert_eq!(metrics.total("groups_led"), Some(GROUPS));
    assert_eq!(metrics.total("groups_faulted"), Some(0));
    for stage in ["queue", "batch", "wal", "commit", "apply", "reply"] {
        // What was just answered is noted at the end of its turn.
        let durations = wait_for(stage, || metrics.stage(stage).filter(|it| it.count() > 0));
        assert!(durations.sum().as_secs() < 20, "{stage}: {:?}", durations.sum());
        println!("{stage}: {} times, median {:?}", durations.count(), durations.quantile(0.5));
    }
    // Without peers nobody is waited for.
    assert_eq!(metrics.stage("replicate").unwrap().count(), 0);
    let page = metrics.render();
    assert!(page.contains("flaredb_mesh_requests_total{core=\"0\"} 1\n"), "{page}");
    engine.shutdown();
}

#[test]
fn leaders_are_told_of() {
    let folder = temp_dir();
    let (first, second) = (NodeId(1), NodeId(2));
    let nodes = nodes(2);
    let start = |node: NodeId| {
        let replicas = vec![first, second];
        let config = EngineConfig {
            groups: vec![engine::GroupSpec { id: GroupId(1), replicas }],
            segment_bytes: 256 << 10,
            ..member(node, nodes.clone(), folder.path().join(node.to_string()))
        };
        Engine::builder(config).state_machine(|_| Box::<Count>::default()).start().unwrap()
    };
    let one = start(first);
    let events = one.events();
    let two = start(second);
    hear(&events, "the peer", |e| *e == Event::PeerUp { node: second });
    let led = |e: &Event| matches!(e, Event::Leader { group: GroupId(1), leader: Some(_), .. });
    println!("{:?}", hear(&events, "a leader", led));
    // Whichever of them leads asks the other, and that answers when its disk has done its part.
    let answers = |node: &Engine| node.metrics().stage("replicate").unwrap().count();
    wait_for("a follower's reply", || answers(&one) + answers(&two) > 0);
    two.shutdown();
    hear(&events, "that the peer is gone", |e| *e == Event::PeerDown { node: second });
    let none = |e: &Event| matches!(e, Event::Leader { group: GroupId(1), leader: None, .. });
    hear(&events, "that nobody leads", none);
    let page = one.metrics().render();
    assert!(page.contains("flaredb_lane_up{core=\"0\",peer=\"2\"} 0\n"), "{page}");
}
