//! One state machine and one scenario, under `RaftNode` and, through the adapter, the engine.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::path::Path;

use chainfire::{
    Bytes, EngineAdapter, EngineMachine, GroupId, Index, LogId, NodeId, RaftNode, StateMachine,
};
use engine::{AdminStep, Engine, EngineConfig, GroupSpec, NodeSpec, SNAPSHOT_PART_BYTES};
use test_support::temp_dir;
use test_support::wait::wait_for_async;
use wal::snapshot::FileReader;

use crate::support::{List, config, members, small, start};

const GROUP: GroupId = GroupId(1);

type Members = BTreeMap<NodeId, SocketAddr>;

/// The digest, the number of items, that number at the last `settled`, and the number of commands
/// that this instance applied itself.
type Summary = [u64; 4];

fn summary(list: &List) -> Summary {
    [list.digest(), list.items.len() as u64, list.notified as u64, list.applied as u64]
}

impl EngineMachine for List {
    fn encode_reply(length: usize, out: &mut Vec<u8>) {
        out.extend(length.to_le_bytes());
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(summary(self).into_iter().flat_map(u64::to_le_bytes));
    }

    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.items.hash(&mut hasher);
        hasher.finish()
    }
}

/// A member of a group of lists.
trait Member: Sized {
    async fn start(id: u64, members: &Members, root: &Path) -> Self;
    async fn append(&self, item: Bytes) -> usize;
    /// Returns once a snapshot has this many items, and the log is purged up to the previous one.
    async fn snapshot(&self, items: usize);
    /// Reads linearizably from the state machine of `nodes[member]`.
    async fn read(nodes: &[Self], member: usize) -> Summary;
    async fn stop(self);
}

impl Member for RaftNode<List> {
    async fn start(id: u64, members: &Members, root: &Path) -> Self {
        start(config(id, members, root)).await
    }

    async fn append(&self, item: Bytes) -> usize {
        self.propose(item).await.unwrap()
    }

    async fn snapshot(&self, items: usize) {
        assert_eq!(self.read(|list| list.items.len()).await, Ok(items));
        let file = self.snapshot().await.unwrap();
        assert_eq!(restore(&std::fs::read(file.path).unwrap()).items.len(), items);
    }

    async fn read(nodes: &[Self], member: usize) -> Summary {
        nodes[member].read(summary).await.unwrap()
    }

    async fn stop(self) {
        self.shutdown().await;
    }
}

impl Member for Engine {
    async fn start(id: u64, members: &Members, root: &Path) -> Self {
        let spec = |(&id, &peer_addr)| NodeSpec { id, peer_addr, client_addr: None };
        let (nodes, data) = (members.iter().map(spec).collect(), root.join(id.to_string()));
        let mut config = small(EngineConfig::new(NodeId(id), nodes, data));
        config.groups = vec![GroupSpec { id: GROUP, replicas: members.keys().copied().collect() }];
        let builder = Self::builder(config);
        builder.state_machine(|_| Box::new(EngineAdapter::new(List::default()))).start().unwrap()
    }

    async fn append(&self, item: Bytes) -> usize {
        let reply = self.client().forwarding().write(GROUP, item).await.unwrap();
        usize::from_le_bytes(reply[..].try_into().unwrap())
    }

    async fn snapshot(&self, items: usize) {
        let client = self.client();
        let status = || async { client.admin_step(GROUP, AdminStep::status()).await.unwrap() };
        // Of two running members, both have every acknowledged entry.
        let last = status().await.last;
        wait_for_async("the log is applied", || async { status().await.applied >= last }).await;
        let latest =
            || async { client.admin_step(GROUP, AdminStep::snapshot(last)).await.unwrap() };
        wait_for_async("the snapshot is durable", || async { latest().await >= last }).await;
        let (index, mut file): (Index, _) = (latest().await, Vec::new());
        loop {
            let step = AdminStep::snapshot_part(index, file.len() as u64);
            let part = client.admin_step(GROUP, step).await.unwrap();
            file.extend_from_slice(&part);
            if part.len() < SNAPSHOT_PART_BYTES {
                break;
            }
        }
        assert_eq!(restore(&file).items.len(), items);
    }

    async fn read(nodes: &[Self], member: usize) -> Summary {
        let target = nodes[member].client();
        let reply = wait_for_async("the member leads and replies", || async {
            for node in nodes {
                // Only the leader accepts it.
                let transfer = AdminStep::transfer(target.view().node());
                let _ = node.client().admin_step(GROUP, transfer).await;
            }
            target.read(GROUP, "").await
        })
        .await;
        std::array::from_fn(|word| u64::from_le_bytes(reply[word * 8..][..8].try_into().unwrap()))
    }

    async fn stop(self) {
        self.shutdown();
    }
}

/// Restores a snapshot file of either host without the adapter.
fn restore(file: &[u8]) -> List {
    let (mut reader, mut list) = (FileReader::new(file).unwrap(), List::default());
    let mut chunk = Vec::new();
    while reader.next(&mut chunk).unwrap() {
        list.restore_chunk(&chunk).unwrap();
    }
    list
}

/// Appends items that are large enough for snapshots of several chunks.
async fn append<M: Member>(nodes: &[M], model: &mut List, count: usize) {
    // Waits for a leader.
    M::read(nodes, 0).await;
    for _ in 0..count {
        let item = Bytes::from(vec![model.items.len() as u8; 30_000]);
        assert_eq!(nodes[0].append(item.clone()).await, model.apply(LogId::default(), &item));
    }
}

/// Asserts that a member has the model's state, of which it applied only the last commands.
async fn assert_state<M: Member>(nodes: &[M], member: usize, model: &List, applied: u64) {
    let items = model.items.len() as u64;
    assert_eq!(M::read(nodes, member).await, [model.digest(), items, items, applied]);
}

async fn snapshots_catch_up_and_restart<M: Member>() {
    let (root, members) = (temp_dir(), members(3));
    let start = |id| M::start(id, &members, root.path());
    let mut model = List::default();
    let mut nodes = vec![start(1).await, start(2).await, start(3).await];
    append(&nodes, &mut model, 5).await;
    for member in [1, 2] {
        assert_state(&nodes, member, &model, 5).await;
    }

    // The second snapshot purges entries that the stopped member lacks.
    nodes.pop().unwrap().stop().await;
    for _ in 0..2 {
        append(&nodes, &mut model, 10).await;
        for node in &nodes {
            node.snapshot(model.items.len()).await;
        }
    }
    nodes.push(start(3).await);
    assert_state(&nodes, 2, &model, 0).await;
    append(&nodes, &mut model, 3).await;
    assert_state(&nodes, 2, &model, 3).await;

    for node in nodes {
        node.stop().await;
    }
    let nodes = [start(1).await, start(2).await, start(3).await];
    for member in 0..3 {
        assert_state(&nodes, member, &model, 3).await;
    }
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_list_runs_under_raft_node() {
    snapshots_catch_up_and_restart::<RaftNode<List>>().await;
}

#[tokio::test]
async fn the_same_list_runs_under_the_engine() {
    snapshots_catch_up_and_restart::<Engine>().await;
}

/// Records the calls that it receives.
#[derive(Default)]
struct Calls(Vec<&'static str>);

impl StateMachine for Calls {
    type Reply = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {
        self.0.push("apply");
    }
    fn on_batch_applied(&mut self) {
        self.0.push("settled");
    }
    fn begin_snapshot(&mut self) -> bool {
        self.0.push("begin");
        true
    }
    fn snapshot_chunk(&mut self, _: usize, _: &mut Vec<u8>) -> bool {
        false
    }
    fn end_snapshot(&mut self) {
        self.0.push("end");
    }
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), chainfire::RestoreError> {
        self.0.push("restore");
        if chunk.is_empty() { Err(chainfire::RestoreError("empty")) } else { Ok(()) }
    }
}

impl EngineMachine for Calls {
    fn encode_reply((): (), _: &mut Vec<u8>) {}
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn digest(&self) -> u64 {
        self.0.len() as u64
    }
    fn command_version(&self, command: &[u8]) -> u8 {
        command[0]
    }
}

#[test]
fn the_adapter_keeps_the_call_order_of_raft_node() {
    use engine::StateMachine as _;

    let entries = [0, 1].map(|_| engine::Entry::command(LogId::default(), Bytes::new()));
    let mut empty = EngineAdapter::new(Calls::default());
    empty.apply(&mut engine::ApplyBatch::new(&entries, &mut engine::Replies::default()));
    // The first snapshot is abandoned, and the second is completed.
    assert!(empty.begin_snapshot() && empty.begin_snapshot());
    assert!(!empty.snapshot_chunk(1, &mut Vec::new()) && empty.begin_snapshot());
    assert_eq!((empty.command_version(&[7]), empty.digest()), (7, 8));
    let calls = ["settled", "apply", "apply", "settled", "begin", "end", "begin", "begin"];
    assert_eq!(empty.into_inner().0, calls);

    let mut restored = EngineAdapter::new(Calls::default());
    assert_eq!(restored.restore_chunk(b""), Err(engine::RestoreError("empty")));
    restored.restore_chunk(b"chunk").unwrap();
    restored.installed();
    restored.read(b"", &mut Vec::new());
    assert_eq!(restored.into_inner().0, ["restore", "restore", "settled"]);
}
