//! What can be had from the folder of a node that is stopped.

use std::fs;
use std::path::Path;

use engine::{
    ApplyBatch, Engine, EngineConfig, GroupId, Remains, RemainsError, RestoreError, StateMachine,
};
use raft_core::{ConfState, Index, LogId, NodeId, SnapshotMeta, Term};
use test_support::temp_dir;
use wal::snapshot::FileWriter;

use crate::support::single;

/// Remembers the last command; all of them begin with these bytes.
#[derive(Default)]
struct Last(Vec<u8>);

const MARK: &[u8] = b"a command ";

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
    fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.0 = piece.to_vec();
        Ok(())
    }
    fn command_version(&self, command: &[u8]) -> u8 {
        u8::from(command.ends_with(b"later"))
    }
}

/// A node of two cores that was given these commands for each of two groups.
fn write(folder: &Path, commands: &[&[u8]]) {
    let config = EngineConfig {
        shards: 2,
        segment_bytes: 256 << 10,
        command_version: 1,
        ..single(folder, 2)
    };
    let node = Engine::builder(config).state_machine(|_| Box::<Last>::default()).start().unwrap();
    let client = node.client();
    for command in commands {
        let all = [MARK, command].concat();
        (1..=2).for_each(|group| drop(client.write(GroupId(group), all.clone()).wait().unwrap()));
    }
    node.shutdown();
}

fn last(node: &mut Remains, group: u64, version: u8) -> (Vec<u8>, Option<RemainsError>) {
    let found = node.replica(group).unwrap();
    let mut state = node.replay(found.group, version, Last::default).unwrap();
    assert_eq!(state.error.is_none(), state.last == found.last);
    (state.machine.0.split_off(MARK.len()), state.error)
}

#[test]
fn the_state_of_each_group_is_that_after_its_last_entry() {
    let folder = temp_dir();
    write(folder.path(), &[b"one", b"two", b"later"]);
    let mut node = Remains::open(folder.path()).unwrap();
    assert!(node.failures().is_empty() && node.replica(3).is_none());
    for group in 1..=2 {
        assert!(matches!(last(&mut node, group, 1), (state, None) if state == b"later"));
        let older = last(&mut node, group, 0);
        assert!(matches!(older, (state, Some(RemainsError::Later { .. })) if state == b"two"));
    }
}

#[test]
fn what_is_before_damage_can_be_had_and_all_other_groups() {
    let folder = temp_dir();
    write(folder.path(), &[b"one", b"two", b"three", b"four"]);
    let damaged = [MARK, b"three"].concat();
    let log = fs::read_dir(folder.path().join("core-000/wal")).unwrap();
    for path in log.map(|file| file.unwrap().path()).filter(|path| path.is_file()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(damaged.len()).position(|part| part == damaged) {
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
    let mut node = Remains::open(folder.path()).unwrap();
    let mut found = [1, 2].map(|group| last(&mut node, group, 1));
    found.sort_by_key(|(_, error)| error.is_some());
    assert!(matches!(&found[0], (state, None) if state == b"four"));
    assert!(matches!(&found[1], (state, Some(RemainsError::Log { .. })) if state == b"two"));
}

#[test]
fn a_log_that_a_snapshot_was_about_to_replace_is_not_applied() {
    let folder = temp_dir();
    write(folder.path(), &[b"one", b"never committed"]);
    let conf = ConfState::of_voters([NodeId(1)]);
    let meta = SnapshotMeta { last: LogId::new(Term(9), Index(2)), conf };
    let path = folder.path().join(format!("core-000/snapshots/{:016x}-{:016x}.snap", 2, 2));
    let mut file = FileWriter::new(fs::File::create(path).unwrap(), GroupId(2), &meta).unwrap();
    file.piece(&[MARK, b"of a later leader"].concat()).unwrap();
    file.finish().unwrap();
    let mut node = Remains::open(folder.path()).unwrap();
    assert!(matches!(last(&mut node, 2, 1), (state, None) if state == b"of a later leader"));
}
