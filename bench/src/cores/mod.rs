//! Single-threaded drivers for FlareDB's consensus core and, with the `peers` feature, others.
//!
//! A [`ReplicaGroup`] has three replicas. In each step the leader gets a batch of commands and its
//! messages, then each follower gets its messages. Messages are moved, not encoded. Persisting
//! appends to a preallocated array and completes at once. Each replica delivers its committed
//! entries to a [`Ledger`].
//!
//! [`IdleGroups`] are many idle groups of three replicas each.

mod corpus;
mod flaredb;
#[cfg(feature = "peers")]
mod omnipaxos;
#[cfg(feature = "peers")]
mod raft_rs;

use std::time::{Duration, Instant};

use crate::error::BenchError;
use crate::heap::{self, Part, Tallies};
use crate::report::{Role, Who};
pub(crate) use corpus::{Corpus, Ledger, PAYLOAD_BYTES};

/// The entries before the measurement, enough to fill the replicas' caches.
const WARM_UP: usize = 16_384;
/// A group that still has work after this many steps without new commands is stuck.
const STEPS_MAX: usize = 1_000;
/// The heartbeat interval of [`IdleGroups`].
pub(crate) const HEARTBEAT_TICKS: usize = 10;
/// The election timeout is between one and two times this.
pub(crate) const ELECTION_TICKS: usize = 100;

/// The instrumentation of a run. A timed run compiles it out.
pub(crate) trait Pass {
    /// Attributes the following allocations to `part`.
    fn enter(part: Part);
    /// Returns the digest of a delivered payload.
    fn digest(payload: &[u8]) -> u64;
}

/// A timed run, which verifies only both ends of each payload.
struct Timed;

impl Pass for Timed {
    fn enter(_: Part) {}

    fn digest(payload: &[u8]) -> u64 {
        corpus::ends(payload)
    }
}

/// A run that counts allocations and verifies every byte.
struct Counted;

impl Pass for Counted {
    fn enter(part: Part) {
        heap::enter(part);
    }

    fn digest(payload: &[u8]) -> u64 {
        u64::from(crc32c::crc32c(payload))
    }
}

/// Three replicas of one group.
pub(crate) trait ReplicaGroup: Sized {
    /// Creates a group with an established leader, and log capacity for `entries_max`.
    fn new(batch: usize, entries_max: usize) -> Result<Self, BenchError>;

    /// Proposes the commands `from..from + count`, and then steps each replica once.
    fn step<P: Pass>(&mut self, corpus: &Corpus, from: u64, count: usize)
    -> Result<(), BenchError>;

    /// Sends the commit index to the followers without a new command.
    fn broadcast_commit(&mut self) -> Result<(), BenchError>;

    /// Returns the ledger of each replica, the leader's first.
    fn ledgers(&self) -> [Ledger; 3];
}

/// Many idle groups on three nodes.
pub(crate) trait IdleGroups {
    /// Ticks all three nodes, and delivers the resulting messages.
    fn tick(&mut self) -> Result<(), BenchError>;

    /// Frees the message queues, which belong to the harness.
    fn trim(&mut self);

    /// Checks that every group still has its initial leader.
    fn check(&self) -> Result<(), BenchError>;
}

/// Creates the given number of idle groups.
pub(crate) type CreateIdle = fn(usize) -> Result<Box<dyn IdleGroups>, BenchError>;
type Commit<R> = fn(&Corpus, usize, usize) -> Result<R, BenchError>;

/// A consensus core under test.
#[derive(Clone, Copy, Debug)]
pub(crate) struct System {
    pub(crate) name: &'static str,
    /// Takes the batch size and entry count. Commits and verifies the entries, and returns the
    /// time.
    pub(crate) commit: Commit<Duration>,
    /// Like `commit`, but verifies every byte and returns the allocations.
    pub(crate) count: Commit<Tallies>,
    /// Commits without timing or verification. Takes the batch size, entry count and log capacity.
    pub(crate) bare: fn(usize, usize, usize) -> Result<(), BenchError>,
    /// `None` for a variant whose idle groups are the same as those of another system.
    pub(crate) idle: Option<CreateIdle>,
}

impl System {
    pub(crate) fn who(&self) -> Who<'static> {
        (if self.name == flaredb::NAME { Role::Ours } else { Role::Peer }, self.name)
    }
}

/// Returns the cores in this build, FlareDB first.
pub(crate) fn systems() -> Vec<System> {
    vec![
        system::<flaredb::Group>(
            flaredb::NAME,
            Some(|groups| Ok(Box::new(flaredb::Idle::new(groups)?))),
        ),
        #[cfg(feature = "peers")]
        system::<omnipaxos::Group<false>>(
            omnipaxos::NAME,
            Some(|groups| Ok(Box::new(omnipaxos::Idle::new(groups)?))),
        ),
        #[cfg(feature = "peers")]
        system::<omnipaxos::Group<true>>(omnipaxos::NAME_FULL, None),
        #[cfg(feature = "peers")]
        system::<raft_rs::Group>(
            raft_rs::NAME,
            Some(|groups| Ok(Box::new(raft_rs::Idle::new(groups)?))),
        ),
    ]
}

/// Creates idle groups, and returns them with their live heap bytes per replica.
pub(crate) fn create_idle(
    create: CreateIdle,
    groups: usize,
) -> Result<(Box<dyn IdleGroups>, f64), BenchError> {
    let (idle, tallies) = heap::counted(|| -> Result<_, BenchError> {
        let mut idle = create(groups)?;
        idle.tick()?;
        idle.trim();
        Ok(idle)
    });
    Ok((idle?, tallies.live() as f64 / (3 * groups) as f64))
}

/// Returns the mean time of a tick of all groups, in seconds.
pub(crate) fn time_ticks(idle: &mut dyn IdleGroups, ticks: usize) -> Result<f64, BenchError> {
    let started = Instant::now();
    (0..ticks).try_for_each(|_| idle.tick())?;
    Ok(started.elapsed().as_secs_f64() / ticks as f64)
}

fn system<T: ReplicaGroup>(name: &'static str, idle: Option<CreateIdle>) -> System {
    System { name, commit: commit::<T>, count: count::<T>, bare: bare::<T>, idle }
}

fn commit<T: ReplicaGroup>(
    corpus: &Corpus,
    batch: usize,
    entries: usize,
) -> Result<Duration, BenchError> {
    let mut group = warm::<T, Timed>(corpus, batch, entries)?;
    let started = Instant::now();
    run::<T, Timed>(&mut group, corpus, warm_up(batch), entries, batch)?;
    let elapsed = started.elapsed();
    check::<T, Timed>(&group, corpus, warm_up(batch) + entries)?;
    Ok(elapsed)
}

fn count<T: ReplicaGroup>(
    corpus: &Corpus,
    batch: usize,
    entries: usize,
) -> Result<Tallies, BenchError> {
    let mut group = warm::<T, Counted>(corpus, batch, entries)?;
    let (result, tallies) =
        heap::counted(|| run::<T, Counted>(&mut group, corpus, warm_up(batch), entries, batch));
    result?;
    check::<T, Counted>(&group, corpus, warm_up(batch) + entries)?;
    Ok(tallies)
}

fn bare<T: ReplicaGroup>(batch: usize, entries: usize, capacity: usize) -> Result<(), BenchError> {
    let corpus = Corpus::new();
    let mut group = warm::<T, Timed>(&corpus, batch, capacity)?;
    let result = run::<T, Timed>(&mut group, &corpus, warm_up(batch), entries, batch);
    // Dropping a long log must not add to the instruction count.
    std::mem::forget(group);
    result
}

/// Rounds the warm-up to whole batches, because omnipaxos holds back an incomplete one.
fn warm_up(batch: usize) -> usize {
    WARM_UP.next_multiple_of(batch)
}

fn warm<T: ReplicaGroup, P: Pass>(
    corpus: &Corpus,
    batch: usize,
    capacity: usize,
) -> Result<T, BenchError> {
    let mut group = T::new(batch, warm_up(batch) + capacity)?;
    run::<T, P>(&mut group, corpus, 0, warm_up(batch), batch)?;
    Ok(group)
}

/// Commits the commands `from..from + entries`, until every replica has delivered them.
fn run<T: ReplicaGroup, P: Pass>(
    group: &mut T,
    corpus: &Corpus,
    from: usize,
    entries: usize,
    batch: usize,
) -> Result<(), BenchError> {
    let end = from + entries;
    for at in (from..end).step_by(batch) {
        group.step::<P>(corpus, at as u64, batch.min(end - at))?;
    }
    for step in 0..STEPS_MAX {
        if group.ledgers().iter().all(|ledger| ledger.entries >= end as u64) {
            return Ok(());
        }
        // The first steps only complete the batches in flight.
        if step > 2 {
            group.broadcast_commit()?;
        }
        group.step::<P>(corpus, 0, 0)?;
    }
    Err(BenchError::Core(format!("expected {end} entries, delivered {:?}", group.ledgers())))
}

fn check<T: ReplicaGroup, P: Pass>(
    group: &T,
    corpus: &Corpus,
    entries: usize,
) -> Result<(), BenchError> {
    let expected = corpus.ledger::<P>(entries);
    for (replica, found) in group.ledgers().into_iter().enumerate() {
        if found != expected {
            let what = format!("replica {replica} delivered {found:?}, expected {expected:?}");
            return Err(BenchError::Core(what));
        }
    }
    Ok(())
}

/// Returns the part to which a replica's allocations are attributed.
fn part(position: usize) -> Part {
    if position == 0 { Part::Leader } else { Part::Follower }
}

/// Returns an empty vector whose capacity is already paged in, so that no page fault is measured.
fn prefaulted<T: Clone>(blank: &T, entries: usize) -> Vec<T> {
    let mut memory = vec![blank.clone(); entries];
    memory.clear();
    memory
}

fn unexpected(error: impl std::fmt::Display) -> BenchError {
    BenchError::Core(error.to_string())
}

/// Returns the index of the node that leads an idle group.
fn leader_of(group: usize) -> usize {
    group % 3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_core_commits_every_entry_everywhere() {
        let corpus = Corpus::new();
        for system in systems() {
            for batch in [1, 8, 64] {
                (system.commit)(&corpus, batch, 10 * batch).unwrap();
                let tallies = (system.count)(&corpus, batch, 10 * batch).unwrap();
                assert_eq!(tallies.of(Part::Payload).allocations, 0, "{}", system.name);
            }
        }
    }

    #[test]
    fn every_idle_group_keeps_its_leader() {
        for system in systems() {
            let Some(create) = system.idle else {
                continue;
            };
            let mut idle = create(100).unwrap();
            for _ in 0..3 * ELECTION_TICKS {
                idle.tick().unwrap();
            }
            idle.trim();
            idle.check().unwrap();
        }
    }
}
