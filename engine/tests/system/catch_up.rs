//! A follower that was away catches up from a log that its leader no longer has in memory: the
//! leader is told to come again, has the entries fetched, and sends what was written.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use engine::{
    ApplyBatch, Client, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, StateMachine,
};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::{ask, member, metric, nodes};

const GROUP: GroupId = GroupId(1);
/// More than a leader keeps of what was fetched before.
const WRITES: u32 = 600;
const COMMAND_BYTES: usize = 20_000;

/// How many commands each node has applied, and a chain of all their bytes.
type Seen = Arc<Mutex<BTreeMap<u64, (u32, u64)>>>;

struct Chain {
    node: u64,
    seen: Seen,
    count: u32,
    chain: u64,
}

impl StateMachine for Chain {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, command, _)) = batch.next_entry() {
            self.count += 1;
            let word = (id.index.0 << 32) | u64::from(crc32c::crc32c(command));
            self.chain = (self.chain ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        self.seen.lock().unwrap().insert(self.node, (self.count, self.chain));
    }
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        self.chain
    }
}

fn start(node: u64, nodes: &[NodeSpec], folder: &Path, seen: &Seen) -> Engine {
    let replicas = nodes.iter().map(|n| n.id).collect();
    let config = EngineConfig {
        groups: vec![GroupSpec { id: GROUP, replicas }],
        ..member(NodeId(node), nodes.to_vec(), folder.join(format!("node-{node}")))
    };
    let seen = Arc::clone(seen);
    Engine::builder(config)
        .state_machine(move |_| {
            Box::new(Chain { node, seen: Arc::clone(&seen), count: 0, chain: 0 })
        })
        .start()
        .unwrap()
}

fn write(clients: &[Client], number: u32) {
    let command = number.to_le_bytes().repeat(COMMAND_BYTES / 4);
    ask(clients, |client| client.write(GROUP, command.clone()).wait());
}

fn fetches(engines: &[Engine]) -> u64 {
    engines.iter().map(|engine| metric(engine, "wal_fetches")).sum()
}

#[test]
fn a_follower_catches_up_from_a_cold_log() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(3), Seen::default());
    let engines = |ids: std::ops::RangeInclusive<u64>| -> Vec<Engine> {
        ids.map(|id| start(id, &nodes, folder.path(), &seen)).collect()
    };
    let two = engines(1..=2);
    let clients: Vec<Client> = two.iter().map(Engine::client).collect();
    (0..WRITES).for_each(|number| write(&clients, number));
    two.into_iter().for_each(Engine::shutdown);
    let written = *seen.lock().unwrap().values().max().unwrap();
    assert_eq!(written.0, WRITES);

    // Now nothing is in memory. First the two apply their own logs.
    seen.lock().unwrap().clear();
    let two = engines(1..=2);
    let applied = |ids: &[u64]| {
        let seen = seen.lock().unwrap();
        ids.iter().all(|id| seen.get(id) == Some(&written))
    };
    wait_for("the two have applied their logs again", || applied(&[1, 2]));
    let before = fetches(&two);
    assert!(before > 10, "a log of 12 MB was read in pieces: {before}");

    let three = engines(3..=3);
    wait_for("the third has caught up", || applied(&[1, 2, 3]));
    let after = fetches(&two);
    assert!(after > before + 3, "its leader read again what it had let go: {before}, {after}");
    three.into_iter().chain(two).for_each(Engine::shutdown);
}
