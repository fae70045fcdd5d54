//! How close this node is to its memory limit, and the node message that tells the peers.
//!
//! The message is [`TAG`], then the numbers of the groups for which the sender has no room, as a
//! postcard sequence. It is repeated while there are any, and expires, so a lost one does no harm.

use std::collections::BTreeSet;
use std::fmt;

use engine::{GroupSpec, NodeId, NodeView};
use serde::{Deserialize, Serialize};

use super::{Server, lock, process};

pub(super) const TAG: u8 = 3;
/// The interval at which a full node repeats its message, in milliseconds.
const REPEAT_MS: u64 = 500;
/// How long a message is valid, in milliseconds.
const VALID_MS: u64 = 3000;
/// From this share of its limit on, a node is nearly full.
const WARNING_PERCENT: u64 = 90;

/// How close a node is to its memory limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemoryState {
    #[default]
    Ok,
    NearlyFull,
    Full,
}

impl MemoryState {
    /// The name in INFO and JSON.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::NearlyFull => "nearly_full",
            Self::Full => "full",
        }
    }

    /// Returns the state that a reply to `INFO memory` names, unless it is `Ok`.
    pub(crate) fn warning_in(info: &str) -> Option<Self> {
        let name = info.lines().find_map(|line| line.strip_prefix("maxmemory_state:"))?;
        [Self::NearlyFull, Self::Full].into_iter().find(|state| state.name() == name.trim())
    }
}

impl fmt::Display for MemoryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("memory within its limit"),
            Self::NearlyFull => write!(f, "memory above {WARNING_PERCENT}% of its limit"),
            Self::Full => f.write_str("memory limit reached"),
        }
    }
}

/// A memory limit, and the memory that counts toward it, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudget {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

impl MemoryBudget {
    pub(crate) fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.limit.max(1)
    }

    pub(crate) fn is_nearly_spent(self) -> bool {
        self.percent() >= WARNING_PERCENT
    }

    /// Returns the cgroup's limit, which applies to the whole process and only causes warnings.
    pub(crate) fn of_cgroup() -> Option<Self> {
        Some(Self { limit: process::cgroup_bytes()?, used: process::used_bytes() })
    }
}

fn encode(groups: &BTreeSet<u64>) -> Option<Vec<u8>> {
    postcard::to_extend(groups, vec![TAG]).ok()
}

impl Server {
    pub(crate) fn is_any_node_full(&self) -> bool {
        self.ownership.memory.is_any_full()
    }

    /// Returns the limit on the memory of keys and values, in bytes.
    pub(crate) fn memory_limit(&self) -> Option<u64> {
        self.ownership.memory.limit()
    }

    /// Returns the memory of keys and values, in bytes, without visiting the groups.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.ownership.memory.used()
    }

    /// Returns the configured limit, which applies to keys and values.
    pub(crate) fn data_budget(&self) -> Option<MemoryBudget> {
        Some(MemoryBudget { limit: self.memory_limit()?, used: self.data_bytes() })
    }

    /// Returns the configured limit or else the cgroup's.
    pub(crate) fn memory_budget(&self) -> Option<MemoryBudget> {
        self.data_budget().or_else(MemoryBudget::of_cgroup)
    }

    /// Returns the one of both limits that is closer to being reached.
    pub(crate) fn tightest_memory_budget(&self) -> Option<MemoryBudget> {
        let budgets = [self.data_budget(), MemoryBudget::of_cgroup()];
        budgets.into_iter().flatten().max_by_key(|budget| budget.percent())
    }

    /// Unlike [`Self::memory_state`], this reads no file.
    pub(crate) fn is_memory_full(&self) -> bool {
        self.ownership.memory.is_full()
    }

    pub(crate) fn memory_state(&self) -> MemoryState {
        match self.tightest_memory_budget() {
            _ if self.is_memory_full() => MemoryState::Full,
            Some(budget) if budget.is_nearly_spent() => MemoryState::NearlyFull,
            _ => MemoryState::Ok,
        }
    }

    /// Returns the nodes that are known to be over their limit, in ascending order.
    pub(crate) fn full_nodes(&self, view: &NodeView) -> BTreeSet<NodeId> {
        let own = self.ownership.memory.is_full().then(|| view.node());
        self.ownership.memory.full_peers().into_iter().chain(own).collect()
    }

    /// Returns whether a full node has a replica of one of these slots.
    pub(crate) fn has_full_slot(
        &self,
        view: &NodeView,
        slots: &mut dyn Iterator<Item = u16>,
    ) -> bool {
        let memory = &self.ownership.memory;
        let is_local = |spec: &GroupSpec| spec.replicas.contains(&view.node());
        let mut groups = slots.map(|slot| self.slot_table().group_of(slot));
        memory.is_any_full()
            && groups.any(|group| {
                memory.is_on_full_peer(group)
                    || memory.is_full() && view.with_group(group, is_local) == Some(true)
            })
    }

    /// Tells the peers if this node is full or has room again, and expires their reports.
    pub(crate) fn exchange_memory_state(&self) {
        let Some(view) = self.client.get().map(|client| client.view()) else { return };
        let (memory, now_ms) = (&self.ownership.memory, view.uptime().as_millis() as u64);
        memory.expire_peers(now_ms);
        let mut announced = lock(&self.announced_full_ms);
        let mut groups = BTreeSet::new();
        if memory.is_full() {
            if announced.is_some_and(|at| now_ms < at + REPEAT_MS) {
                return;
            }
            *announced = Some(now_ms);
            let all = view.groups();
            let local = all.iter().filter(|group| group.replicas.contains(&view.node()));
            groups.extend(local.map(|group| group.id.number()));
        } else if announced.take().is_none() {
            return;
        }
        if let Some(message) = encode(&groups) {
            self.messenger.broadcast(&message.into());
        }
    }

    /// Handles a peer's message, without its tag.
    pub(super) fn receive_memory_state(&self, from: NodeId, message: &[u8]) {
        let now_ms =
            self.client.get().map_or(0, |client| client.view().uptime().as_millis() as u64);
        if let Ok((groups, _)) = postcard::take_from_bytes(message) {
            self.ownership.memory.note_peer(from, groups, now_ms + VALID_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_format_is_fixed() {
        assert_eq!(encode(&BTreeSet::from([1, 300])).unwrap(), [3, 2, 1, 0xac, 2]);
        assert_eq!(encode(&BTreeSet::new()).unwrap(), [3, 0]);
    }
}
