//! A follower catches up on entries that its leader no longer caches and must fetch from the WAL.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use engine::{ApplyBatch, Client, Engine, GroupId, StateMachine};
use test_support::wait::wait_for;

use crate::cluster::Topology;
use crate::support::{ask, metric};

const GROUP: GroupId = GroupId(1);
/// Enough to exceed the WAL's fetch cache.
const WRITES: u32 = 600;
const COMMAND_BYTES: usize = 20_000;

/// By node: the number of applied commands, and a hash chain of their indexes and bytes.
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

fn start(cluster: &Topology, node: u64, seen: &Seen) -> Engine {
    let seen = Arc::clone(seen);
    Engine::builder(cluster.config(node))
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
    let (cluster, seen) = (Topology::new(3, 1), Seen::default());
    let start = |node| start(&cluster, node, &seen);
    let two = [1, 2].map(start);
    let clients: Vec<Client> = two.iter().map(Engine::client).collect();
    (0..WRITES).for_each(|number| write(&clients, number));
    two.into_iter().for_each(Engine::shutdown);
    let written = *seen.lock().unwrap().values().max().unwrap();
    assert_eq!(written.0, WRITES);

    // The restart empties the caches.
    seen.lock().unwrap().clear();
    let two = [1, 2].map(start);
    let applied = |ids: &[u64]| {
        let seen = seen.lock().unwrap();
        ids.iter().all(|id| seen.get(id) == Some(&written))
    };
    wait_for("nodes 1 and 2 have replayed their logs", || applied(&[1, 2]));
    let before = fetches(&two);
    assert!(before > 10, "only {before} fetches for a log of 12 MB");

    let _third = start(3);
    wait_for("node 3 has caught up", || applied(&[1, 2, 3]));
    let after = fetches(&two);
    assert!(after > before + 3, "the leader did not fetch evicted entries: {before}, {after}");
}
