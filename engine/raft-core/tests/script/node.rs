//! One replica and its host.

use std::collections::VecDeque;

use raft_core::{Applied, BootError, Config, Entry, Index, RaftCore, Ready, Receipt, Role, Tick};

use super::disk::{Disk, DiskImage, Write};

/// A replica, its disk, and its host's pending work.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) core: RaftCore<Disk>,
    pub(crate) disk: Disk,
    /// Persisting and applying are separate script steps.
    pub(crate) is_async: bool,
    /// Batches that are not yet durable.
    pub(crate) writes: VecDeque<(Receipt, Write)>,
    /// Committed entries that are delivered but not yet applied.
    pub(crate) to_apply: VecDeque<Vec<Entry>>,
    /// The election timeout that the script has set, in ticks.
    timeout: Option<u64>,
    /// The deadline that follows from it.
    deadline: Option<Tick>,
}

impl Node {
    pub(crate) fn new(config: Config, disk: Disk, is_async: bool) -> Result<Self, BootError> {
        let id = config.id.0;
        let core = RaftCore::new(config, disk.clone())?;
        Ok(Self {
            id,
            core,
            disk,
            is_async,
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
            timeout: None,
            deadline: None,
        })
    }

    /// Restarts the core from its durable state. The oldest `kept` pending batches survive, and
    /// with `torn` so does the snapshot of the next one.
    pub(crate) fn restart(&mut self, kept: usize, torn: bool) -> Result<(), String> {
        for _ in 0..kept.min(self.writes.len()) {
            self.sync()?;
        }
        if let Some((_, write)) = self.writes.front().filter(|_| torn)
            && let Some(snapshot) = write.snapshot.clone()
        {
            self.disk.0.borrow_mut().machine = snapshot;
        }
        self.writes.clear();
        self.to_apply.clear();
        let (config, now) = (self.core.config().clone(), self.core.now());
        self.core = RaftCore::new_at(config, self.disk.clone(), now)
            .map_err(|e| format!("node {} does not start: {e}", self.id))?;
        self.deadline = None;
        self.override_timeout();
        Ok(())
    }

    /// Passes an input to the core.
    pub(crate) fn input<R>(&mut self, act: impl FnOnce(&mut RaftCore<Disk>) -> R) -> R {
        let result = act(&mut self.core);
        self.override_timeout();
        result
    }

    /// Fixes this node's election timeout at `ticks`, or makes it random again.
    pub(crate) fn set_timeout(&mut self, ticks: Option<u64>) {
        self.timeout = ticks;
        self.deadline = None;
        self.override_timeout();
    }

    /// Overrides a newly drawn election timeout with the script's. On a non-leader, the only
    /// deadline is the election timer.
    fn override_timeout(&mut self) {
        let Some(ticks) = self.timeout.filter(|_| self.core.role() != Role::Leader) else {
            return;
        };
        let deadline = self.core.next_deadline();
        if deadline.is_some() && deadline != self.deadline {
            let now = self.core.now();
            self.core.handle_campaign_at(Tick(now.0.saturating_add(ticks)));
            self.deadline = self.core.next_deadline();
        }
    }

    /// Queues the batch to persist and the entries to apply.
    pub(crate) fn keep(&mut self, ready: Ready) {
        if let Some(receipt) = ready.receipt {
            let (hard, snapshot) = (ready.hard_state, ready.snapshot);
            let entries = ready.entries_to_persist.to_vec();
            self.writes.push_back((receipt, Write { hard, snapshot, entries }));
        }
        if !ready.committed_entries.is_empty() {
            self.to_apply.push_back(ready.committed_entries.to_vec());
        }
    }

    fn sync(&mut self) -> Result<Option<Receipt>, String> {
        let Some((receipt, write)) = self.writes.pop_front() else {
            return Ok(None);
        };
        let written = self.disk.0.borrow_mut().write(&write);
        written.map_err(|what| format!("LAW BROKEN: node {}: {what}", self.id))?;
        Ok(Some(receipt))
    }

    /// Makes the oldest batch durable and reports its receipt. Returns whether there was one.
    pub(crate) fn persist(&mut self) -> Result<bool, String> {
        let receipt = self.sync()?;
        let was = receipt.is_some();
        if let Some(receipt) = receipt {
            self.input(|core| core.handle_persisted(receipt));
        }
        Ok(was)
    }

    /// Applies the oldest delivered entries. Returns whether there were any.
    pub(crate) fn apply(&mut self) -> bool {
        let last = self.to_apply.pop_front().and_then(|list| list.last().map(|e| e.id.index));
        if let Some(last) = last {
            self.disk.0.borrow_mut().apply(last);
            self.input(|core| core.handle_applied(Applied(last)));
        }
        last.is_some()
    }

    /// Compacts the log up to `through`. Returns whether that was possible.
    pub(crate) fn compact(&mut self, through: Index) -> bool {
        let done = self.disk.0.borrow_mut().compact(through);
        if done {
            self.input(|core| core.handle_compacted(through));
        }
        done
    }

    /// The disk as it will be once all pending batches are durable.
    pub(crate) fn view(&self) -> DiskImage {
        let mut view = self.disk.0.borrow().clone();
        for (_, write) in &self.writes {
            if view.write(write).is_err() {
                break;
            }
        }
        view
    }
}
