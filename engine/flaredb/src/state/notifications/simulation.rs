//! A seeded simulation of keyspace notifications: three replicas of one log, with elections,
//! lagging and restarted nodes, lost connections, and changes of the parameter.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use engine::{
    ApplyBatch, ConnectionWaker, Entry, GroupId, Index, LogId, NodeId, Replies, StateMachine, Term,
};

use crate::config::settings::Settings;
use crate::kv::entry::{Step, transaction};
use crate::kv::events::Classes;
use crate::kv::types::Operation;
use crate::kv::work::{WorkLimit, metered};
use crate::kv::{Kv, hash};
use crate::plant::PubSubPlant as Plant;
use crate::resp::reply::Reply;
use crate::resp::{Version, Writer};
use crate::state::pubsub::{Kind, Subscriber};
use crate::state::{Port, Server};

/// Steps with faults, and then as many without.
const STEPS: u64 = 400;

struct Node {
    server: Arc<Server>,
    kv: Kv,
    applied: usize,
    subscriber: Subscriber,
}

impl Node {
    fn start() -> Self {
        let server = Server::new(Settings::for_tests());
        let mut subscriber = Subscriber::new(1, Port::Cluster, ConnectionWaker::default());
        let (mut out, channel) = (Vec::new(), [&b"__keyevent@0__:rpush"[..]]);
        let writer = &mut Writer::new(&mut out, Version::Two);
        subscriber.subscribe(server.pubsub(), Kind::Channel, &channel, writer).unwrap();
        Self { kv: server.state_machine(GroupId(1), 1), server, applied: 0, subscriber }
    }

    fn apply(&mut self, entries: &[Entry]) {
        self.kv.apply(&mut ApplyBatch::new(entries, &mut Replies::default()));
        self.applied += entries.len();
    }

    /// Returns the keys of the new messages.
    fn receive(&self) -> Vec<String> {
        let (mut out, mut keys) = (Vec::new(), Vec::new());
        self.subscriber.write_messages(&mut Writer::new(&mut out, Version::Two), usize::MAX);
        while let Some((Reply::Array(words), length)) = Reply::parse(&out).unwrap() {
            keys.push(String::from_utf8_lossy(words[2].as_bytes().unwrap()).into_owned());
            out.drain(..length);
        }
        keys
    }
}

/// A push, or a transaction that is rolled back after it.
fn write(key: &str, is_rolled_back: bool) -> Bytes {
    let push = Operation::encode_named("rpush", &[key.as_bytes(), b"x"]);
    let range = Operation::encode_named("lrange", &[key.as_bytes(), b"0", b"-1"]);
    let steps = [Step::Write(&push), Step::Read(&range), Step::Write(&push)].map(|it| it.encode());
    let entry = transaction(0, std::iter::empty(), steps.iter().map(Vec::as_slice));
    if is_rolled_back { metered(&entry, WorkLimit::v1(0)) } else { push }
}

fn run(seed: u64) -> Result<(), &'static str> {
    let mut state = seed;
    let mut below = |limit: usize| {
        state = hash(state, b"next");
        state as usize % limit
    };
    let (mut nodes, id) = ([(); 3].map(|()| Node::start()), |node: usize| NodeId(node as u64 + 1));
    let (mut log, mut term, mut leader) = (Vec::new(), 1, 0);
    let (mut received, mut required) = ([(); 3].map(|()| BTreeSet::new()), BTreeSet::new());
    let mut links = BTreeSet::new();
    for step in 0..3 * STEPS {
        let (node, other) = (below(3), below(3));
        match if step < STEPS { below(40) } else { usize::MAX } {
            0 => {
                nodes[node] = Node::start();
                links.retain(|(from, to)| ![from, to].contains(&&node));
                nodes.iter().for_each(|it| it.server.messenger().disconnect(id(node)));
                (term, leader) = (term + 1, other);
            }
            1 => (term, leader) = (term + 1, node),
            2 if links.remove(&(node, other)) => {
                nodes[node].server.messenger().disconnect(id(other))
            }
            3 | 4 => {
                let classes = Classes::parse([&b"El"[..], b"EA", b""][other]).unwrap();
                // The clocks of the nodes differ.
                nodes[node].server.share_event_classes(classes, step + 20 * node as u64);
            }
            _ if links.insert((node, other)) => nodes[node].server.messenger().connect(id(other)),
            _ => {}
        }
        if step == STEPS + STEPS / 4 {
            nodes[node].server.share_event_classes(Classes::parse(b"El").unwrap(), 0);
        }
        if step < 2 * STEPS {
            let is_rolled_back = below(4) == 0;
            let key = format!("{}{step}", if is_rolled_back { "undone" } else { "key" });
            let at = LogId { term: Term(term), index: Index(step + 1) };
            let entry = write(&key, is_rolled_back);
            nodes[leader].kv.proposed(at, &entry);
            log.push(Entry::command(at, entry));
            required.extend((step > STEPS + STEPS / 2 && !is_rolled_back).then_some(key));
        }
        let applied = nodes[node].applied;
        nodes[node].apply(&log[applied..log.len().min(applied + below(40))]);
        nodes[node].server.repeat_event_classes();
        while let Some(message) = nodes[node].server.messenger().take(id(other)) {
            nodes[other].server.receive_from_node(id(node), &message);
        }
        for key in nodes[other].receive() {
            if key.starts_with("undone") {
                return Err("event without a write");
            } else if !received[other].insert(key) {
                return Err("delivered twice");
            }
        }
    }
    assert!(nodes.iter().all(|node| node.kv.digest() == nodes[0].kv.digest()), "replicas differ");
    assert!(required.len() > 100 && received[0].len() > required.len(), "too little has happened");
    received
        .iter()
        .all(|keys| keys.is_superset(&required))
        .then_some(())
        .ok_or("lost without a fault")
}

#[test]
fn each_committed_event_arrives_at_most_once_and_without_faults_exactly_once() {
    for seed in test_support::settings::seeds(8) {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_planted_bug_is_found() {
    for (plant, expected) in [
        (Plant::EventFromEveryReplica, "delivered twice"),
        (Plant::EventOfRollback, "event without a write"),
    ] {
        engine::internal::plant_switch::set(Some(plant));
        assert_eq!(run(0), Err(expected), "{plant:?}");
    }
}
