//! `SyncMultiRaft` under the plain loop: tick, step or propose; persist; send; apply; advance.

use std::collections::{BTreeMap, VecDeque};

use multi_raft::{MultiRaft, MultiReady, PeerBatch, SyncMultiRaft};
use raft_core::{
    Applied, Bytes, Config, Entries, Entry, EntryKind, GroupId, HardState, Index, LogId,
    MemStorage, NodeId, SnapshotMeta, Term,
};

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

type Shard = SyncMultiRaft<MemStorage>;

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=20).map(GroupId)
}

fn start(id: NodeId, mut storage: impl FnMut(GroupId) -> MemStorage) -> Shard {
    let mut multi = MultiRaft::new(id);
    for group in groups() {
        multi.create(group, Config::new(id), storage(group)).unwrap();
    }
    SyncMultiRaft::new(multi)
}

struct Cluster {
    shards: [Shard; 3],
    commands: [BTreeMap<GroupId, Vec<Bytes>>; 3],
    network: VecDeque<(NodeId, PeerBatch)>,
}

impl Cluster {
    fn new() -> Self {
        let shards = IDS.map(|id| start(id, |_| MemStorage::new(IDS)));
        Self { shards, commands: Default::default(), network: VecDeque::new() }
    }

    fn handle(&mut self, at: usize, ready: MultiReady) {
        let shard = &mut self.shards[at];
        // A host may skip an empty output, so one that has only a write must not look empty.
        if ready.is_empty() {
            return shard.advance([]);
        }
        for write in ready.writes() {
            let storage = shard.storage_mut(write.group).unwrap();
            storage.write(write.snapshot, write.hard_state, write.entries.iter()).unwrap();
        }
        self.network.extend(ready.messages.into_iter().map(|batch| (IDS[at], batch)));
        let mut applied = BTreeMap::new();
        for (group, entries) in &ready.committed_entries {
            let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
            self.commands[at].entry(*group).or_default().extend(commands.map(|e| e.data.clone()));
            applied.insert(*group, Applied(entries.last().unwrap().id.index));
        }
        shard.advance(applied);
    }

    fn deliver(&mut self) {
        while let Some((from, batch)) = self.network.pop_front() {
            let at = batch.to.0 as usize - 1;
            for (group, message) in batch.messages {
                let ready = self.shards[at].step(group, from, message).unwrap();
                self.handle(at, ready);
            }
        }
    }

    /// Runs for several election timeouts without calling `poll`.
    fn run(&mut self) {
        for at in (0..3).cycle().take(3 * 600) {
            let ready = self.shards[at].tick();
            self.handle(at, ready);
            self.deliver();
        }
    }

    /// Proposes a command to each group and returns the leaders.
    fn propose(&mut self, command: &str) -> Vec<usize> {
        let propose = |group: GroupId| {
            let at = self.shards[0].multi().leader(group).unwrap().0 as usize - 1;
            let data = format!("{command}{}", group.0);
            let (_, ready) = self.shards[at].propose(group, data.into()).unwrap();
            self.handle(at, ready);
            self.deliver();
            at
        };
        groups().map(propose).collect()
    }
}

#[test]
fn three_nodes_elect_replicate_and_restart_from_storage() {
    let mut cluster = Cluster::new();
    cluster.run();
    cluster.propose("a");
    for (shard, id) in cluster.shards.iter_mut().zip(IDS) {
        *shard = start(id, |group| shard.storage_mut(group).unwrap().clone());
    }
    cluster.commands = Default::default();
    cluster.run();
    cluster.propose("b");
    cluster.run();
    for (shard, commands) in cluster.shards.iter().zip(&cluster.commands) {
        for group in groups() {
            assert_eq!(commands[&group], ["a", "b"].map(|name| format!("{name}{}", group.0)));
            let status = shard.multi().status(group).unwrap();
            assert_eq!(status.applied, status.hard.commit);
        }
    }
}

#[test]
fn polling_commits_without_a_tick() {
    let mut cluster = Cluster::new();
    cluster.run();
    let leaders = cluster.propose("a");
    while let Some((at, ready)) = (0..3).find_map(|at| Some((at, cluster.shards[at].poll()?))) {
        cluster.handle(at, ready);
        cluster.deliver();
    }
    for (group, at) in groups().zip(leaders) {
        assert_eq!(cluster.commands[at][&group], [format!("a{}", group.0)]);
    }
}

#[test]
fn a_group_may_be_destroyed_before_advance() {
    let (mut shard, group) = (start(IDS[0], |_| MemStorage::new([IDS[0]])), GroupId(1));
    shard.multi_mut().campaign(group).unwrap();
    assert_eq!(shard.poll().unwrap().writes().count(), 1);
    assert_eq!(shard.multi().leader(group), None, "the vote is not durable");
    shard.multi_mut().destroy(group, true).unwrap();
    shard.advance([(group, Applied(Index(0)))]);
    assert!(shard.storage_mut(group).is_none() && shard.poll().is_none());
}

#[test]
#[should_panic(expected = "call SyncMultiRaft::advance after each MultiReady")]
fn a_forgotten_advance_is_reported() {
    let mut shard = start(IDS[0], |_| MemStorage::new(IDS));
    let _ = (shard.tick(), shard.tick());
}

#[test]
fn writes_merge_the_lists_by_group() {
    let entry = |index| Entry::command(LogId::new(Term(1), Index(index)), "x".into());
    let chunk = |group, index| (GroupId(group), Entries::from(vec![entry(index)]));
    let (hard, meta) = (HardState::default(), SnapshotMeta::default());
    let mut ready = MultiReady::default();
    ready.snapshots = vec![(GroupId(2), meta.clone()), (GroupId(5), meta.clone())];
    ready.hard_states = vec![(GroupId(2), hard), (GroupId(3), hard)];
    ready.entries_to_persist = vec![chunk(1, 7), chunk(2, 1), chunk(2, 2)];
    let writes = ready.writes().map(|w| (w.group.0, w.snapshot, w.hard_state, w.entries.to_vec()));
    let expected = [
        (1, None, None, vec![entry(7)]),
        (2, Some(&meta), Some(hard), vec![entry(1), entry(2)]),
        (3, None, Some(hard), vec![]),
        (5, Some(&meta), None, vec![]),
    ];
    assert_eq!(writes.collect::<Vec<_>>(), expected);
}
