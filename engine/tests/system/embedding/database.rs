//! A database of counters in memory, whose calls a test can delay, block and fail.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use engine::{ApplyBatch, DiskStateMachine, DiskStore, Index, MachineResult, SnapshotChunks};

use super::*;

/// Gets the name of the method, and its group.
type Hook = Arc<dyn Fn(&str, GroupId) -> MachineResult + Send + Sync>;

/// One node's database outside its data directory: the applied index and count of each group.
#[derive(Clone, Default)]
pub(super) struct Database {
    rows: Arc<Mutex<BTreeMap<GroupId, (Index, u64)>>>,
    hook: Arc<Mutex<Option<Hook>>>,
    extra_chunks: Arc<AtomicUsize>,
}

/// Counts the commands. Its applied index is zero after a restore.
pub(super) struct Counter(Database, GroupId);

/// Blocks calls until it is dropped.
#[derive(Default)]
pub(super) struct Gate {
    is_open: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
}

impl Gate {
    pub(super) fn wait_for_calls(&self, calls: u64) {
        wait_for("the blocked calls", || self.calls.load(SeqCst) >= calls);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.is_open.store(true, SeqCst);
    }
}

impl Database {
    pub(super) fn get(&self, group: GroupId) -> (Index, u64) {
        self.rows.lock().unwrap().get(&group).copied().unwrap_or_default()
    }

    pub(super) fn set(&self, group: GroupId, row: (Index, u64)) {
        self.rows.lock().unwrap().insert(group, row);
    }

    /// Makes each snapshot consist of this many copies of its only chunk.
    pub(super) fn set_snapshot_chunks(&self, chunks: usize) {
        self.extra_chunks.store(chunks - 1, SeqCst);
    }

    /// Runs `act` at the start of each call of `method`, or for each entry of `apply`. Replaces the
    /// earlier action.
    pub(super) fn on(
        &self,
        method: &'static str,
        act: impl Fn(GroupId) -> MachineResult + Send + Sync + 'static,
    ) {
        let hook = move |name: &str, group| if name == method { act(group) } else { Ok(()) };
        *self.hook.lock().unwrap() = Some(Arc::new(hook));
    }

    pub(super) fn heal(&self) {
        *self.hook.lock().unwrap() = None;
    }

    pub(super) fn delay(&self, method: &'static str, millis: u64) {
        self.on(method, move |_| {
            std::thread::sleep(Duration::from_millis(millis));
            Ok(())
        });
    }

    /// Blocks a method in the groups up to `last`.
    pub(super) fn block(&self, method: &'static str, last: GroupId) -> Gate {
        let gate = Gate::default();
        let (is_open, calls) = (Arc::clone(&gate.is_open), Arc::clone(&gate.calls));
        self.on(method, move |group| {
            calls.fetch_add((group <= last).into(), SeqCst);
            let started = std::time::Instant::now();
            while group <= last && !is_open.load(SeqCst) {
                assert!(started.elapsed() < TIMEOUT);
                std::thread::sleep(Duration::from_millis(50));
            }
            Ok(())
        });
        gate
    }

    fn call(&self, method: &str, group: GroupId) -> MachineResult {
        let hook = self.hook.lock().unwrap().clone();
        hook.map_or(Ok(()), |hook| hook(method, group))
    }
}

impl DiskStore for Database {
    type Machine = Counter;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Counter> {
        self.call("open", group).map(|()| Counter(self.clone(), group))
    }

    fn destroy(&self, group: GroupId) -> MachineResult {
        self.rows.lock().unwrap().remove(&group);
        Ok(())
    }
}

impl DiskStateMachine for Counter {
    fn applied_index(&self) -> Index {
        self.0.get(self.1).0
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, ..)) = batch.next_entry() {
            self.0.call("apply", self.1)?;
            self.0.set(self.1, (id.index, self.0.get(self.1).1 + 1));
        }
        Ok(())
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        assert_ne!(query, b"panic");
        reply.extend(self.0.get(self.1).1.to_le_bytes());
        self.0.call("read", self.1)
    }

    fn sync(&mut self) -> MachineResult {
        self.0.call("sync", self.1)
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        self.0.call("snapshot", self.1)?;
        let chunk = self.0.get(self.1).1.to_le_bytes().to_vec();
        Ok(Box::new(std::iter::repeat_n(chunk, 1 + self.0.extra_chunks.load(SeqCst)).map(Ok)))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.0.call("restore", self.1)?;
        self.0.set(self.1, (Index(0), u64::from_le_bytes(chunk.try_into()?)));
        Ok(())
    }

    fn digest(&mut self) -> MachineResult<Option<u64>> {
        self.0.call("digest", self.1).map(|()| Some(self.0.get(self.1).1))
    }
}

/// Starts `GROUP` on some nodes. The databases are indexed by node.
pub(super) fn start(nodes: u64) -> (Cluster, [Database; 5]) {
    start_with(nodes, 1, Engine::builder)
}

/// Each node has one shard.
pub(super) fn start_with(
    nodes: u64,
    groups: u64,
    builder: fn(EngineConfig) -> EngineBuilder,
) -> (Cluster, [Database; 5]) {
    let databases = <[Database; 5]>::default();
    let shared = databases.clone();
    let build = move |config: EngineConfig| {
        let database = shared[config.node.0 as usize].clone();
        builder(config).disk_state_machine(database).balance_leaders(false)
    };
    (Cluster::with_size(nodes, groups, build), databases)
}

pub(super) fn with_repair(config: EngineConfig) -> EngineBuilder {
    Engine::builder(config).auto_repair(true)
}

/// Returns the result of a linearizable read.
pub(super) fn count(client: &Client) -> u64 {
    let reply = wait_for("the read", || client.read(GROUP, "").wait());
    u64::from_le_bytes(reply[..].try_into().unwrap())
}

/// 100 of these writes compact the log.
pub(super) fn count_to(client: &Client, total: u64) {
    while count(client) < total {
        // The next read shows whether it was applied.
        let _ = client.write(GROUP, vec![0; 40_000]).wait();
    }
}

pub(super) fn wait_for_counts(databases: &[Database], total: u64) {
    wait_for("the counts", || databases.iter().all(|it| it.get(GROUP).1 == total));
}
