//! Given the same commands, `RaftNode` and the Multi-Raft engine must produce the same log, in
//! memory and on disk.

use std::path::Path;
use std::sync::{Arc, Mutex};

use chainfire::{Bytes, GroupId, Index, LogId, RaftNode, StateMachine};
use engine::{ApplyBatch, Engine, EngineConfig};
use raft_core::Entry;
use test_support::temp_dir;

use crate::support::{config, members, small};

const GROUP: GroupId = GroupId(1);

type Applied = Arc<Mutex<Vec<(LogId, Bytes)>>>;

/// Records the applied entries.
struct Recorder(Applied);

impl StateMachine for Recorder {
    type Reply = ();

    fn apply(&mut self, id: LogId, command: &Bytes) {
        self.0.lock().unwrap().push((id, command.clone()));
    }
}

impl engine::StateMachine for Recorder {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, command, _)) = batch.next_entry() {
            self.0.lock().unwrap().push((id, command.clone()));
        }
    }
    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        self.0.lock().unwrap().len() as u64
    }
}

/// Returns the commands for each run of a node, which restarts between runs.
fn runs() -> Vec<Vec<Bytes>> {
    let command = |run: usize, n: usize| Bytes::from(vec![run as u8; n * 97 % 3000]);
    [40, 1, 25].iter().enumerate().map(|(r, n)| (0..*n).map(|n| command(r, n)).collect()).collect()
}

fn wal_entries(dir: &Path) -> Vec<Entry> {
    let identity = std::fs::read_to_string(dir.join("NODE")).unwrap();
    let store = identity.lines().find_map(|line| line.strip_prefix("store ")).unwrap();
    let store = u128::from_str_radix(store, 16).unwrap();
    let own = dir.join("wal");
    let dir = if own.is_dir() { own } else { dir.join("core-000/wal") };
    let config = wal::WalConfig { store, ..wal::WalConfig::new(dir) };
    let (log, _) = wal::blocking::Driver::open(config).unwrap();
    let (reader, mut entries) = (log.wal().reader(), Vec::new());
    reader.entries(GROUP, Index(1), Index(u64::MAX), usize::MAX, &mut entries).unwrap();
    entries
}

#[tokio::test]
async fn the_same_inputs_make_the_same_log() {
    let dir = temp_dir();
    let (by_node, by_engine) = (Applied::default(), Applied::default());
    let members = members(1);
    for run in runs() {
        by_node.lock().unwrap().clear();
        let applied = Arc::clone(&by_node);
        let config = config(1, &members, dir.path());
        let node = RaftNode::start(config, move || Recorder(Arc::clone(&applied))).await.unwrap();
        for command in run {
            node.propose(command).await.unwrap();
        }
        node.shutdown().await;
    }
    let data = dir.path().join("engine");
    let engine_config = small(EngineConfig::single(&data, 1));
    let applied = Arc::clone(&by_engine);
    std::thread::spawn(move || {
        for run in runs() {
            applied.lock().unwrap().clear();
            let applied = Arc::clone(&applied);
            let engine = Engine::builder(engine_config.clone())
                .state_machine(move |_| Box::new(Recorder(Arc::clone(&applied))))
                .start()
                .unwrap();
            let client = engine.client();
            for command in run {
                client.write(GROUP, command).wait().unwrap();
            }
            engine.shutdown();
        }
    })
    .join()
    .unwrap();
    let (by_node, by_engine) = (by_node.lock().unwrap(), by_engine.lock().unwrap());
    assert_eq!((by_node.len(), &*by_node), (66, &*by_engine));
    let on_disk = wal_entries(&dir.path().join("node-1"));
    assert_eq!(on_disk, wal_entries(&data));
    let commands = on_disk.iter().filter(|entry| entry.kind == raft_core::EntryKind::Normal);
    assert!(commands.map(|entry| (entry.id, entry.data.clone())).eq(by_node.iter().cloned()));
}
