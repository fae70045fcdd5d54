//! Makes keys unreadable on several nodes at once, and checks that no repair takes a quorum.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound::{self, Excluded, Included};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::{GroupId, NodeId};
use ranges::storage::{MemoryStorage, Pairs, Snapshot, Storage};

use super::ServiceEvent;
use super::damage::{Damage, PREFIX_BYTES, items};
use crate::boot::SharedNode as _;
use crate::cluster::Cluster;
use crate::{NANOS_PER_MS, Nanos};

/// The longest time for which all reads of all nodes fail.
const OUTAGE_MS: u64 = 2000;

/// A replica that can catch up has done so this long after the last fault.
const CATCH_UP_TIME: Nanos = 20_000 * NANOS_PER_MS;

thread_local! {
    static IS_CHECKING: Cell<bool> = const { Cell::new(false) };
}

/// Runs a check of the simulator, whose reads succeed.
pub(super) fn without_faults<T>(check: impl FnOnce() -> T) -> T {
    let was_checking = IS_CHECKING.replace(true);
    let result = check();
    IS_CHECKING.set(was_checking);
    result
}

#[derive(Default)]
struct Faults {
    /// These keys stay unreadable until their span is deleted.
    bad_keys: BTreeSet<Vec<u8>>,
    is_offline: bool,
}

/// A database whose reads can fail. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FaultyStorage {
    pub(super) rows: MemoryStorage,
    faults: Arc<Mutex<Faults>>,
}

impl FaultyStorage {
    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check(&self, start: &[u8], end: Bound<&[u8]>) -> io::Result<()> {
        let faults = self.faults();
        if IS_CHECKING.get() {
            Ok(())
        } else if faults.is_offline {
            Err(io::Error::other("the storage is offline"))
        } else if faults.bad_keys.range::<[u8], _>((Included(start), end)).next().is_some() {
            Err(io::Error::new(io::ErrorKind::InvalidData, "a block is bad"))
        } else {
            Ok(())
        }
    }
}

struct FaultySnapshot(Box<dyn Snapshot>, FaultyStorage);

impl Snapshot for FaultySnapshot {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.1.check(key, Included(key)).and_then(|()| self.0.get(key))
    }

    fn try_get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.1.check(key, Included(key)).ok().and_then(|()| self.0.try_get(key))
    }

    fn range(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        match self.1.check(start, Excluded(end)) {
            Ok(()) => self.0.range(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn range_reverse(&self, start: &[u8], end: &[u8]) -> Pairs<'_> {
        match self.1.check(start, Excluded(end)) {
            Ok(()) => self.0.range_reverse(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

impl Storage for FaultyStorage {
    fn write(&self, changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> io::Result<()> {
        self.rows.write(changes)
    }

    fn clear_and_write(
        &self,
        spans: Vec<(Vec<u8>, Vec<u8>)>,
        changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    ) -> io::Result<()> {
        self.rows.clear_and_write(spans, changes)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Snapshot>> {
        Ok(Box::new(FaultySnapshot(self.rows.snapshot()?, self.clone())))
    }

    fn try_snapshot(&self) -> Option<Box<dyn Snapshot>> {
        Some(Box::new(FaultySnapshot(self.rows.try_snapshot()?, self.clone())))
    }

    fn delete_range(&self, start: &[u8], end: &[u8]) -> io::Result<()> {
        self.faults().bad_keys.retain(|key| !(start..end).contains(&&key[..]));
        self.rows.delete_range(start, end)
    }

    fn sync(&self) -> io::Result<()> {
        self.rows.sync()
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        self.rows.disk_bytes()
    }
}

/// The damaged replicas, each as its node and its group.
#[derive(Default)]
pub(super) struct Repairs {
    /// These were running at the last check, in the process with this ID.
    running: BTreeSet<(usize, u64, GroupId)>,
    /// These have stopped for their rebuild, and have no entry yet.
    stopped: BTreeSet<(usize, GroupId)>,
}

impl Cluster {
    fn has_bad_blocks(&self) -> bool {
        self.service().settings.victim.is_some_and(|it| it.damage == Damage::BadBlocks)
    }

    /// Damages one key on some of the nodes other than `spared`, or takes all storage offline.
    pub(super) fn add_bad_blocks(&mut self, spared: usize) {
        if self.rng.one_in(8) {
            self.set_storage_offline(true);
            self.count("damage", "outages of all storage", true);
            return self.service_within(OUTAGE_MS, ServiceEvent::StorageReturns);
        }
        // Equal choices damage the same range, as far as the nodes have the same rows.
        let choice = self.rng.next() as usize;
        for node in (0..self.plan.nodes).filter(|node| *node != spared) {
            let storage = self.service().databases[node].storage().clone();
            let mut keys = storage.rows.snapshot().map(|it| items(&*it)).unwrap_or_default();
            keys.sort_by(|a, b| a.0[PREFIX_BYTES..].cmp(&b.0[PREFIX_BYTES..]));
            let index = (choice % 100) * keys.len() / 100;
            let Some((key, _)) = keys.get(index).filter(|_| !self.rng.one_in(3)) else { continue };
            storage.faults().bad_keys.insert(key.clone());
            self.note(format!("FAULT node {} cannot read {}", node + 1, key.escape_ascii()));
            self.count("damage", "bad blocks", true);
            let is_repairing = !self.service().repairs.stopped.is_empty();
            self.count("damage", "bad blocks during a repair", is_repairing);
        }
    }

    pub(super) fn set_storage_offline(&mut self, is_offline: bool) {
        self.service()
            .databases
            .iter()
            .for_each(|it| it.storage().faults().is_offline = is_offline);
        self.note(format!("FAULT all storage is offline: {is_offline}"));
    }

    /// Call it whenever the agent of a node has run.
    pub(super) fn check_repairs(&mut self, node: usize) {
        let Some(process) = self.service().processes.get(&node).filter(|_| self.has_bad_blocks())
        else {
            return;
        };
        let (id, view, damaged) =
            (process.id(), process.view(), process.store().store().registry().damaged());
        let mut repairs = std::mem::take(&mut self.service_mut().repairs);
        repairs.stopped.retain(|(node, group)| {
            let replica =
                self.replica_at(*node, *group).filter(|_| !self.has_stopped(*node, *group));
            self.groups().contains(group) && replica.is_none_or(|it| it.status().durable.0 == 0)
        });
        for group in damaged {
            if !self.has_stopped(node, group) && self.replica_at(node, group).is_some() {
                repairs.running.insert((node, id, group));
            } else if repairs.running.remove(&(node, id, group)) && self.groups().contains(&group) {
                repairs.stopped.insert((node, group));
                let voters = view.with_group(group, |it| it.replicas.clone()).unwrap_or_default();
                let is_stopped =
                    |it: &&NodeId| repairs.stopped.contains(&(it.0 as usize - 1, group));
                let stopped = voters.iter().filter(is_stopped).count();
                if stopped > 1 && 2 * stopped >= voters.len() {
                    self.fail(format!(
                        "Repair Keeps Quorum: node {} stops its replica of group {group}, although \
                         another is being rebuilt",
                        node + 1
                    ));
                }
                self.service_within(300, ServiceEvent::Damage(false));
            }
        }
        self.service_mut().repairs = repairs;
        if self.healed.is_some_and(|healed| self.now > healed + CATCH_UP_TIME) {
            self.end_if_beyond_repair();
        }
    }

    /// Ends the run if the intact replica of a range has missed entries that the damaged ones
    /// cannot send: they do not run, or their logs no longer have them. No repair may have helped
    /// to cause that.
    fn end_if_beyond_repair(&mut self) {
        let Some(spared) = self.service().settings.victim.map(|victim| victim.node) else { return };
        let is_lost = |group: &GroupId| {
            let log = |node| {
                let host = self.nodes[self.plan.place_of(node, *group)].host.as_ref()?;
                Some((host.log.first(*group), host.log.last(*group)))
            };
            let Some((_, intact_end)) = log(spared) else { return false };
            // A replica that may have lost its log helps to elect no leader that has entries.
            let is_voting =
                self.replica_at(spared, *group).is_some_and(|it| !it.is_log_maybe_lost());
            let others = || (0..self.plan.nodes).filter(|node| *node != spared);
            let can_send = |node| {
                let runs =
                    self.replica_at(node, *group).is_some() && !self.has_stopped(node, *group);
                let process = self.service().processes.get(&node);
                runs && is_voting && log(node).is_some_and(|(first, _)| first <= intact_end.next())
                    || process.is_none_or(|it| it.store().is_readable(*group))
            };
            others().filter_map(log).any(|(_, last)| last > intact_end) && !others().any(can_send)
        };
        let Some(lost) = self.groups().into_iter().find(is_lost) else { return };
        if let Some((node, _)) = self.service().repairs.stopped.iter().find(|it| it.1 == lost) {
            return self.fail(format!(
                "Repair Keeps Quorum: node {} has stopped its replica of group {lost}, although \
                 the intact one cannot catch up",
                node + 1
            ));
        }
        self.count("damage", "runs ended without an intact replica that can catch up", true);
        self.end();
    }

    fn has_stopped(&self, node: usize, group: GroupId) -> bool {
        let host = self.nodes[self.plan.place_of(node, group)].host.as_ref();
        host.is_some_and(|host| host.shard.has_stopped(group))
    }

    /// Returns a replica that is still damaged.
    pub(super) fn find_bad_block(&self) -> Option<(usize, GroupId)> {
        let processes = self.service().processes.iter().filter(|_| self.has_bad_blocks());
        let damaged = processes.flat_map(|(node, process)| {
            let is_damaged = |group: &GroupId| {
                process.store().store().registry().damaged().contains(group)
                    || !process.store().is_readable(*group)
            };
            let held = self.groups().into_iter().filter(|it| self.replica_at(*node, *it).is_some());
            Vec::from_iter(held.filter(is_damaged).map(|group| (*node, group)))
        });
        damaged.min()
    }
}
