//! Recovery of state from the data directory of a stopped node.

use std::fs;
use std::path::Path;

use engine::{
    ApplyBatch, Engine, EngineConfig, GroupId, OfflineError, OfflineNode, RestoreError,
    StateMachine,
};
use raft_core::{ConfState, Index, LogId, NodeId, SnapshotMeta, Term};
use test_support::temp_dir;
use wal::snapshot::FileWriter;

use crate::support::single;

/// Stores the last command.
#[derive(Default)]
struct Last(Vec<u8>);

/// Starts every command, so that a test can find it in the WAL.
const PREFIX: &[u8] = b"a command ";

impl StateMachine for Last {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, _)) = batch.next_entry() {
            self.0 = command.to_vec();
        }
    }
    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0);
    }
    fn digest(&self) -> u64 {
        self.0.len() as u64
    }
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.0 = chunk.to_vec();
        Ok(())
    }
    fn command_version(&self, command: &[u8]) -> u8 {
        u8::from(command.ends_with(b"later"))
    }
}

/// Runs a node with two shards, writes the commands to both of its groups, and stops it.
fn write(dir: &Path, commands: &[&[u8]]) {
    let config =
        EngineConfig { shards: 2, segment_bytes: 256 << 10, command_version: 1, ..single(dir, 2) };
    let node = Engine::builder(config).state_machine(|_| Box::<Last>::default()).start().unwrap();
    let client = node.client();
    for command in commands {
        let all = [PREFIX, command].concat();
        (1..=2).for_each(|group| drop(client.write(GroupId(group), all.clone()).wait().unwrap()));
    }
    node.shutdown();
}

/// Replays a group at a command version. Returns its last command, and any error that stopped it.
fn replay(node: &mut OfflineNode, group: u64, version: u8) -> (Vec<u8>, Option<OfflineError>) {
    let found = node.replica(group).unwrap();
    let mut state = node.replay(found.group, version, Last::default).unwrap();
    assert_eq!(state.error.is_none(), state.last == found.last);
    (state.machine.0.split_off(PREFIX.len()), state.error)
}

#[test]
fn the_state_of_each_group_is_that_after_its_last_entry() {
    let dir = temp_dir();
    write(dir.path(), &[b"one", b"two", b"later"]);
    let mut node = OfflineNode::open(dir.path()).unwrap();
    assert!(node.failures().is_empty() && node.replica(3).is_none());
    for group in 1..=2 {
        assert!(matches!(replay(&mut node, group, 1), (state, None) if state == b"later"));
        let older = replay(&mut node, group, 0);
        assert!(matches!(older, (state, Some(OfflineError::Later { .. })) if state == b"two"));
    }
}

#[test]
fn what_is_before_damage_can_be_had_and_all_other_groups() {
    let dir = temp_dir();
    write(dir.path(), &[b"one", b"two", b"three", b"four"]);
    let damaged = [PREFIX, b"three"].concat();
    let log = fs::read_dir(dir.path().join("core-000/wal")).unwrap();
    for path in log.map(|file| file.unwrap().path()).filter(|path| path.is_file()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(damaged.len()).position(|part| part == damaged) {
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
    let mut node = OfflineNode::open(dir.path()).unwrap();
    let mut found = [1, 2].map(|group| replay(&mut node, group, 1));
    found.sort_by_key(|(_, error)| error.is_some());
    assert!(matches!(&found[0], (state, None) if state == b"four"));
    assert!(matches!(&found[1], (state, Some(OfflineError::Log { .. })) if state == b"two"));
}

#[test]
fn a_log_that_a_snapshot_was_about_to_replace_is_not_applied() {
    let dir = temp_dir();
    write(dir.path(), &[b"one", b"never committed"]);
    let conf = ConfState::of_voters([NodeId(1)]);
    let meta = SnapshotMeta { last: LogId::new(Term(9), Index(2)), conf };
    let path = dir.path().join(format!("core-000/snapshots/{:016x}-{:016x}.snap", 2, 2));
    let mut file = FileWriter::new(fs::File::create(path).unwrap(), GroupId(2), &meta).unwrap();
    file.piece(&[PREFIX, b"of a later leader"].concat()).unwrap();
    file.finish().unwrap();
    let mut node = OfflineNode::open(dir.path()).unwrap();
    assert!(matches!(replay(&mut node, 2, 1), (state, None) if state == b"of a later leader"));
}
