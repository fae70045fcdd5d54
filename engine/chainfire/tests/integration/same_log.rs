//! Given the same commands, `RaftNode` and the Multi-Raft engine must produce the same log, in
//! memory and on disk. The modules hold the other tests that need both.

use std::path::Path;
use std::sync::{Arc, Mutex};

use chainfire::{Bytes, GroupId, Index, LogId, RaftNode, StateMachine};
use engine::{ApplyBatch, Engine, EngineConfig, LogSync};
use raft_core::Entry;
use test_support::temp_dir;

use crate::support::{config, members};

const GROUP: GroupId = GroupId(1);

type Applied = Arc<Mutex<Vec<(LogId, Bytes)>>>;

/// Notes what is applied.
struct Notes(Applied);

impl StateMachine for Notes {
    type Reply = ();

    fn apply(&mut self, id: LogId, command: &Bytes) {
        self.0.lock().unwrap().push((id, command.clone()));
    }
}

impl engine::StateMachine for Notes {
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

/// The inputs of each run of a node; between two it ends and starts again.
fn runs() -> Vec<Vec<Bytes>> {
    let command = |run: usize, n: usize| Bytes::from(vec![run as u8; n * 97 % 3000]);
    [40, 1, 25].iter().enumerate().map(|(r, n)| (0..*n).map(|n| command(r, n)).collect()).collect()
}

fn written(folder: &Path) -> Vec<Entry> {
    let identity = std::fs::read_to_string(folder.join("NODE")).unwrap();
    let store = identity.lines().find_map(|line| line.strip_prefix("store ")).unwrap();
    let store = u128::from_str_radix(store, 16).unwrap();
    let own = folder.join("wal");
    let dir = if own.is_dir() { own } else { folder.join("core-000/wal") };
    let config = wal::WalConfig { store, ..wal::WalConfig::new(dir) };
    let (log, _) = wal::blocking::Driver::open(config).unwrap();
    let (reader, mut entries) = (log.wal().reader(), Vec::new());
    reader.entries(GROUP, Index(1), Index(u64::MAX), usize::MAX, &mut entries).unwrap();
    entries
}

#[tokio::test]
async fn the_same_inputs_make_the_same_log() {
    let folder = temp_dir();
    let (one, among) = (Applied::default(), Applied::default());
    let members = members(1);
    for run in runs() {
        one.lock().unwrap().clear();
        let notes = Arc::clone(&one);
        let alone = config(1, &members, folder.path());
        let node = RaftNode::start(alone, move || Notes(Arc::clone(&notes))).await.unwrap();
        for command in run {
            node.propose(command).await.unwrap();
        }
        node.shutdown().await;
    }
    let data = folder.path().join("engine");
    let engine_config = EngineConfig {
        log_sync: LogSync::Dsync,
        segment_bytes: 1 << 20,
        ..EngineConfig::single(&data, 1)
    };
    let notes = Arc::clone(&among);
    std::thread::spawn(move || {
        for run in runs() {
            notes.lock().unwrap().clear();
            let notes = Arc::clone(&notes);
            let engine = Engine::builder(engine_config.clone())
                .state_machine(move |_| Box::new(Notes(Arc::clone(&notes))))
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
    let (one, among) = (one.lock().unwrap(), among.lock().unwrap());
    assert_eq!((one.len(), &*one), (66, &*among));
    let on_disk = written(&folder.path().join("node-1"));
    assert_eq!(on_disk, written(&data));
    let commands = on_disk.iter().filter(|entry| entry.kind == raft_core::EntryKind::Normal);
    assert!(commands.map(|entry| (entry.id, entry.data.clone())).eq(one.iter().cloned()));
}
