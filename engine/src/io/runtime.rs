//! CPU topology and pinned shard threads. This is the only file that uses glommio.
//!
//! A shard is one root future that never awaits. Its loop blocks in its own ring, never in
//! glommio's parker, so no wakeup is lost between two schedulers and a turn costs one system call.

use glommio::{CpuSet, ExecutorJoinHandle, LocalExecutorBuilder, Placement};

use crate::api::error::StartError;

/// The locked memory that glommio needs to start an executor, in KiB.
pub(crate) const MEMLOCK_KIB: u64 = 512;

/// A running shard thread.
pub(crate) struct ShardThread(ExecutorJoinHandle<()>);

impl ShardThread {
    /// Waits for the thread to exit.
    pub(crate) fn join(self) -> Result<(), StartError> {
        self.0.join().map_err(|e| StartError::Thread(e.to_string()))
    }
}

/// Returns the usable CPUs: one per physical core first, then their SMT siblings.
pub(crate) fn processors() -> Vec<usize> {
    let Ok(online) = CpuSet::online() else {
        return Vec::new();
    };
    let mut all: Vec<_> = online.iter().map(|l| (l.cpu, l.core, l.numa_node)).collect();
    all.sort_unstable();
    let mut cores = std::collections::BTreeSet::new();
    let (mut first, mut siblings) = (Vec::new(), Vec::new());
    for (cpu, core, node) in all {
        if cores.insert((node, core)) { first.push(cpu) } else { siblings.push(cpu) }
    }
    first.append(&mut siblings);
    first
}

/// Runs `body` on a thread of its own, pinned to a processor if one is given.
pub(crate) fn spawn(
    name: &str,
    processor: Option<usize>,
    body: impl FnOnce() + Send + 'static,
) -> Result<ShardThread, StartError> {
    let placement = processor.map_or(Placement::Unbound, Placement::Fixed);
    LocalExecutorBuilder::new(placement)
        .name(name)
        .io_memory(64 << 10)
        .ring_depth(8)
        .spawn(move || async move { body() })
        .map(ShardThread)
        .map_err(|e| StartError::Thread(e.to_string()))
}
