//! Chooses the CPUs of a node's threads. See decision 0167.

use std::collections::BTreeSet;
use std::io;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::api::config::EngineConfig;
use crate::api::error::StartError;

/// Keeps the calling thread on the CPUs of a starting node, so that the node's threads inherit
/// them. Dropping it restores the thread's own affinity.
pub(crate) struct NodeCpus {
    /// The embedder's choice.
    listed: Option<Vec<usize>>,
    /// The thread's own mask, if it was changed.
    original: Option<CpuSet>,
}

impl NodeCpus {
    pub(crate) fn enter(
        config: &EngineConfig,
        listed: Option<Vec<usize>>,
    ) -> Result<Self, StartError> {
        let Some(cpus) = &listed else {
            return Ok(Self { listed: None, original: widen_affinity(config.shards) });
        };
        if cpus.is_empty() || BTreeSet::from_iter(cpus).len() < cpus.len() {
            return Err(StartError::Config("cpus must list at least one CPU, and none twice"));
        }
        if config.pin && cpus.len() < config.shards {
            return Err(StartError::Config(
                "cpus must list a CPU for each shard, unless pin is off",
            ));
        }
        let mut mask = CpuSet::new();
        cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| mask.set(*cpu));
        let entered = Self { listed: listed.clone(), original: sched_getaffinity(None).ok() };
        // The kernel silently leaves out the CPUs that it does not grant.
        let cause = match sched_setaffinity(None, &mask).and_then(|()| sched_getaffinity(None)) {
            Ok(granted) if granted.count() as usize == cpus.len() => return Ok(entered),
            Ok(granted) => format!("only {} of them can be used", granted.count()),
            Err(error) => format!("sched_setaffinity failed: {error}"),
        };
        Err(StartError::Thread(format!(
            "cannot run on CPUs {cpus:?}: {cause}; list only online CPUs of this process's cpuset"
        )))
    }

    /// Returns a CPU for each shard. If they cannot all be pinned, warns and returns none.
    pub(crate) fn assign(&self, shards: usize) -> Vec<ShardCpu> {
        if let Some(cpus) = &self.listed {
            return cpus[..shards].iter().flat_map(|cpu| claim_least_used(&[*cpu], 1)).collect();
        }
        match allowed_processors() {
            Ok(cpus) if cpus.len() >= shards => return claim_least_used(&cpus, shards),
            Ok(cpus) => tracing::warn!(
                shards,
                allowed_cpus = ?cpus,
                "fewer CPUs are allowed than there are shards, so the shards run unpinned; allow \
                 more CPUs, list them in cpus, or set pin = false"
            ),
            Err(error) => tracing::warn!(
                %error,
                "cannot pin threads, so the shards run unpinned; allow sched_setaffinity and \
                 reading /sys/devices/system, or set pin = false"
            ),
        }
        Vec::new()
    }
}

impl Drop for NodeCpus {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.original.map(|mask| sched_setaffinity(None, &mask)) {
            tracing::warn!(%error, "failed to restore the CPUs of the starting thread");
        }
    }
}

/// Moves this thread to the CPUs of the process's main thread, if it has too few for `shards` and
/// those are more. Returns its previous mask in that case.
fn widen_affinity(shards: usize) -> Option<CpuSet> {
    let own = sched_getaffinity(None).ok().filter(|own| (own.count() as usize) < shards)?;
    let main_thread = Pid::from_raw(std::process::id() as i32);
    let wider = sched_getaffinity(main_thread).ok().filter(|mask| mask.count() > own.count())?;
    sched_setaffinity(None, &wider).ok().map(|()| own)
}

/// The CPU of a pinned shard. While this exists, the other engines of the host prefer other CPUs.
pub(crate) struct ShardCpu {
    number: usize,
    /// Holds a name in the abstract socket namespace, and accepts no connection.
    _claim: Option<Socket>,
}

impl ShardCpu {
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Returns `None` if another shard has this place among those that share the CPU.
    fn claim(number: usize, place: usize) -> Option<Self> {
        let bound = Socket::new(Domain::UNIX, Type::STREAM, None).and_then(|socket| {
            socket.bind(&SockAddr::unix(format!("\0flaredb-cpu-{number}-{place}"))?)?;
            Ok(socket)
        });
        match bound {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
            // A sandbox may forbid such sockets. Every CPU then counts as free.
            bound => Some(Self { number, _claim: bound.ok() }),
        }
    }
}

/// Claims `count` of the distinct `cpus`: those without a shard first, then those with one, and so
/// on.
fn claim_least_used(cpus: &[usize], count: usize) -> Vec<ShardCpu> {
    assert!(count <= cpus.len(), "each shard needs a CPU of its own");
    let (mut claimed, mut place) = (Vec::<ShardCpu>::new(), 0);
    while claimed.len() < count {
        for &cpu in cpus {
            if claimed.len() < count && claimed.iter().all(|own| own.number != cpu) {
                claimed.extend(ShardCpu::claim(cpu, place));
            }
        }
        place += 1;
    }
    claimed
}

/// Returns the CPUs that this thread may run on: one per physical core first, then their SMT
/// siblings.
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

/// Binds the calling thread to one CPU.
pub(super) fn pin_thread(cpu: usize) -> io::Result<()> {
    let mut mask = CpuSet::new();
    mask.set(cpu);
    Ok(sched_setaffinity(None, &mask)?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_a_cpu_only_if_none_is_free() {
        // No other process claims these numbers.
        let base = CpuSet::MAX_CPU * std::process::id() as usize;
        let claim = |count| claim_least_used(&[base, base + 1, base + 2], count);
        let numbers = |cpus: &[ShardCpu]| Vec::from_iter(cpus.iter().map(|it| it.number - base));
        let (first, second) = (claim(2), claim(2));
        assert_eq!(numbers(&first), [0, 1]);
        assert_eq!(numbers(&second), [2, 0]);
        assert_eq!(numbers(&claim(3)), [1, 2, 0]);
        drop(second);
        assert_eq!(numbers(&claim(1)), [2]);
    }
}
