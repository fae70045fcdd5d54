//! Chooses the CPUs that shard threads are pinned to.

use std::collections::BTreeSet;
use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Returns the CPUs that this thread may run on: one per physical core first, then their SMT
/// siblings.
pub(crate) fn processors() -> Vec<usize> {
    allowed_processors().unwrap_or_default()
}

/// Returns whether each of `shards` can be pinned to a CPU of its own, and warns if not.
pub(crate) fn can_pin(shards: usize) -> bool {
    match allowed_processors() {
        Ok(cpus) if cpus.len() >= shards => return true,
        Ok(cpus) => tracing::warn!(
            shards,
            allowed_cpus = ?cpus,
            "fewer CPUs are allowed than there are shards, so the shards run unpinned; allow more \
             CPUs or set pin = false"
        ),
        Err(error) => tracing::warn!(
            %error,
            "cannot pin threads, so the shards run unpinned; allow sched_setaffinity and reading \
             /sys/devices/system, or set pin = false"
        ),
    }
    false
}

fn allowed_processors() -> io::Result<Vec<usize>> {
    let (mask, online) = (affinity()?, glommio::CpuSet::online()?);
    let is_allowed = |cpu| cpu < CpuSet::MAX_CPU && mask.is_set(cpu);
    let allowed = online.iter().filter(|location| is_allowed(location.cpu));
    let mut all: Vec<_> = allowed.map(|l| (l.cpu, l.core, l.numa_node)).collect();
    all.sort_unstable();
    let mut cores = BTreeSet::new();
    let (mut first, mut siblings) = (Vec::new(), Vec::new());
    for (cpu, core, node) in all {
        if cores.insert((node, core)) { first.push(cpu) } else { siblings.push(cpu) }
    }
    first.append(&mut siblings);
    Ok(first)
}

/// Returns this thread's affinity mask, which reflects `taskset` and cpusets. Fails unless a mask
/// may also be set, which is tried on a thread of its own.
fn affinity() -> io::Result<CpuSet> {
    let probe = || {
        let mask = sched_getaffinity(None)?;
        sched_setaffinity(None, &mask)?;
        Ok(mask)
    };
    let thread = std::thread::Builder::new().spawn(probe)?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the affinity probe panicked")))
}
