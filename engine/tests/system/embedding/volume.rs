//! A database of counters with read views, a reserve, and a cache that it loses when it is full.

use std::io;
use std::sync::{Arc, Mutex};

use engine::{
    ApplyBatch, DiskSpace, DiskStateMachine, DiskStore, Index, MachineResult, Outcome, ReadView,
    SnapshotChunks,
};

use super::*;

/// The applied index and the count.
type Row = (u64, u64);

#[derive(Default)]
pub(super) struct State {
    rows: BTreeMap<GroupId, Row>,
    durable: BTreeMap<GroupId, Row>,
    machines: usize,
    is_poisoned: bool,
    pub(super) is_low: bool,
    /// The method that lacks space. All fail after it, until the database is reopened.
    pub(super) full_in: Option<&'static str>,
    pub(super) reopenings: u64,
    /// The query `slow` returns only while this is false.
    pub(super) blocks_reads: bool,
    pub(super) slow_reads: u64,
    /// A state machine was dropped before its views, or the database reopened before that.
    pub(super) was_closed_in_use: bool,
}

/// One node's shared database.
#[derive(Clone, Default)]
pub(super) struct Volume(Arc<Mutex<State>>);

/// Counts the commands, except that `delete` subtracts one.
pub(super) struct Counter {
    volume: Volume,
    group: GroupId,
    row: Row,
    /// Each view has a clone.
    reader: Arc<Volume>,
}

fn is_deletion(command: &[u8]) -> bool {
    command == b"delete"
}

pub(super) fn no_space() -> MachineResult {
    Err(io::Error::from_raw_os_error(libc::ENOSPC).into())
}

pub(super) fn number(outcome: Outcome) -> u64 {
    u64::from_le_bytes(outcome.unwrap()[..].try_into().unwrap())
}

impl Volume {
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    pub(super) fn count(&self, group: GroupId) -> Option<u64> {
        self.with(|state| Some(state.rows.get(&group)?.1))
    }

    fn write(&self, method: &str, change: impl FnOnce(&mut State)) -> MachineResult {
        let mut state = self.0.lock().unwrap();
        state.is_poisoned |= state.full_in == Some(method);
        if state.is_poisoned {
            return no_space();
        }
        change(&mut state);
        Ok(())
    }
}

impl DiskStore for Volume {
    type Machine = Counter;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Counter> {
        self.write("open", |state| state.machines += 1)?;
        let row = self.with(|state| state.rows.get(&group).copied().unwrap_or_default());
        Ok(Counter { volume: self.clone(), group, row, reader: Arc::new(self.clone()) })
    }

    fn destroy(&self, group: GroupId) -> MachineResult {
        self.write("destroy", |state| {
            state.rows.remove(&group);
            state.durable.remove(&group);
        })
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn commit_applied(&self, machines: &mut [&mut Counter]) -> MachineResult {
        let rows = machines.iter().map(|machine| (machine.group, machine.row));
        self.write("commit", |state| state.rows.extend(rows))
    }

    fn space(&self, _: &Path) -> MachineResult<DiskSpace> {
        let free_bytes = if self.with(|state| state.is_low) { 1 << 29 } else { 1 << 40 };
        Ok(DiskSpace::new(free_bytes, 1 << 30))
    }

    fn needs_reopen(&self) -> bool {
        true
    }

    fn reopen(&self) -> MachineResult {
        self.with(|state| {
            state.was_closed_in_use |= state.machines > 0;
            (state.rows, state.is_poisoned) = (state.durable.clone(), false);
            state.reopenings += 1;
        });
        Ok(())
    }
}

impl DiskStateMachine for Counter {
    fn applied_index(&self) -> Index {
        Index(self.row.0)
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        while let Some((id, command, _)) = batch.next_entry() {
            let count = if is_deletion(command) { self.row.1 - 1 } else { self.row.1 + 1 };
            self.row = (id.index.0, count);
        }
        Ok(())
    }

    fn reserve_filter() -> Option<fn(&[u8]) -> bool> {
        Some(is_deletion)
    }

    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) -> MachineResult {
        Err("all reads must use a view".into())
    }

    fn read_view(&mut self) -> MachineResult<Option<ReadView>> {
        let (count, volume) = (self.volume.count(self.group), Arc::clone(&self.reader));
        Ok(Some(Box::new(move |query: &[u8], reply: &mut Vec<u8>| -> MachineResult {
            assert_ne!(query, b"panic");
            if query == b"slow" {
                volume.with(|state| state.slow_reads += 1);
                wait_for("the disk", || !volume.with(|state| state.blocks_reads));
            }
            reply.extend(count.unwrap_or(0).to_le_bytes());
            Ok(())
        })))
    }

    fn sync(&mut self) -> MachineResult {
        self.volume.write("sync", |state| state.durable = state.rows.clone())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        Ok(Box::new(std::iter::once(Ok(postcard::to_stdvec(&self.row)?))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.row = postcard::from_bytes(chunk)?;
        self.volume.write("restore", |state| _ = state.rows.insert(self.group, self.row))
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.volume.with(|state| {
            state.machines -= 1;
            state.was_closed_in_use |= Arc::strong_count(&self.reader) > 1;
        });
    }
}

/// Starts three groups on nodes with two shards. The volumes are indexed by node.
pub(super) fn start(nodes: u64) -> (Cluster, [Volume; 4]) {
    let volumes = <[Volume; 4]>::default();
    let shared = volumes.clone();
    let cluster = Cluster::with_size(nodes, 3, move |config| {
        let volume = shared[config.node.0 as usize].clone();
        let builder = Engine::builder(EngineConfig { shards: 2, ..config });
        builder.disk_state_machine(volume).balance_leaders(false)
    });
    (cluster, volumes)
}
