//! Slot ownership, running handoffs and transactions, as `/v1/state` reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use engine::{GroupId, TransactionStats};
use serde::{Deserialize, Serialize};

use crate::kv::handoff::Ownership;
use crate::slots::SlotRange;
use crate::state::Server;

/// Ascending slot ranges. In JSON each is an array of its first and last slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Ranges(Vec<(u16, u16)>);

impl Ranges {
    /// Appends a range that lies above all others.
    fn push(&mut self, SlotRange { first, last }: SlotRange) {
        match self.0.last_mut() {
            Some((_, end)) if *end + 1 == first => *end = last,
            _ => self.0.push((first, last)),
        }
    }

    pub(crate) fn first(&self) -> Option<(u16, u16)> {
        self.0.first().copied()
    }

    pub(crate) fn slot_count(&self) -> u64 {
        self.0.iter().map(|(first, last)| u64::from(last.saturating_sub(*first)) + 1).sum()
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<_> = self.0.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        if ranges.is_empty() { f.write_str("none") } else { f.write_str(&ranges.join(",")) }
    }
}

impl FromIterator<SlotRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = SlotRange>>(ascending: I) -> Self {
        let mut ranges = Self::default();
        ascending.into_iter().for_each(|range| ranges.push(range));
        ranges
    }
}

/// A running handoff, as a replica of its source sees it. Field names are JSON keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct HandoffStats {
    /// The number of the source group.
    pub(crate) from: u64,
    /// The number of the target group.
    pub(crate) to: u64,
    /// The slots that are being copied.
    pub(crate) slots: Ranges,
    pub(crate) percent: u8,
    pub(crate) copied_bytes: u64,
    /// The rate over the last few seconds.
    pub(crate) bytes_per_second: u64,
    /// An estimate. `None` below one percent, or without progress.
    pub(crate) remaining_seconds: Option<u64>,
    /// Writes to the slots are slowed down, so that the copy can catch up.
    pub(crate) throttled: bool,
    /// The source has stopped serving the slots and waits for the target.
    pub(crate) released: bool,
}

impl HandoffStats {
    fn of(ownership: &Ownership, server: &Server) -> Option<Self> {
        let job = ownership.outgoing.as_ref()?;
        let rate = server.handoff_rate(GroupId(ownership.group));
        Some(Self {
            from: GroupId(ownership.group).number(),
            to: GroupId(job.to).number(),
            slots: job.slots.ranges().iter().copied().collect(),
            percent: job.percent,
            copied_bytes: job.copied_bytes,
            bytes_per_second: rate,
            remaining_seconds: job.remaining_seconds(rate),
            throttled: job.throttled,
            released: job.released,
        })
    }

    pub(crate) fn phase(&self) -> &'static str {
        match self {
            Self { released: true, .. } => "released",
            Self { throttled: true, .. } => "throttled",
            _ => "copying",
        }
    }
}

/// The cross-slot transactions of a node's replicas. Field names are JSON keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct TransactionState {
    pub(crate) open: u64,
    pub(crate) blocked: u64,
    pub(crate) locked_keys: u64,
    /// The numbers of the groups that the blocked transactions wait for.
    pub(crate) blocked_by: BTreeSet<u64>,
}

impl TransactionState {
    pub(crate) fn of(server: &Server) -> Self {
        let TransactionStats { open, blocked, locked_keys, .. } = server.transaction_stats();
        let groups = server.active_handoffs().into_iter().flat_map(|state| state.blocked_by);
        Self {
            open,
            blocked,
            locked_keys,
            blocked_by: groups.map(|g| GroupId(g).number()).collect(),
        }
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { open, blocked, locked_keys, blocked_by } = self;
        write!(f, "{open} open, {blocked} blocked, {locked_keys} locked keys")?;
        let groups: Vec<_> = blocked_by.iter().map(|group| format!("group {group}")).collect();
        if groups.is_empty() { Ok(()) } else { write!(f, "; waiting for {}", groups.join(", ")) }
    }
}

/// Returns the handoffs whose source has a replica on this node.
pub(crate) fn handoffs(server: &Server) -> Vec<HandoffStats> {
    server.active_handoffs().iter().filter_map(|it| HandoffStats::of(it, server)).collect()
}

/// Returns the slots of each group number in this node's slot table.
pub(crate) fn slots_by_group(server: &Server) -> BTreeMap<u64, Ranges> {
    let mut groups: BTreeMap<u64, Ranges> = BTreeMap::new();
    for assignment in server.slot_table().assignments().iter() {
        groups.entry(assignment.group).or_default().push(assignment.slots);
    }
    groups
}

/// Returns the slots that their source has released and their target is not yet known to serve.
pub(crate) fn slots_in_transit(server: &Server) -> Ranges {
    let assignments = server.slot_table().assignments();
    assignments.iter().filter(|assignment| assignment.in_transit).map(|a| a.slots).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ranges_are_joined() {
        let ranges = [(0, 9), (10, 19), (30, 30)].map(|(first, last)| SlotRange { first, last });
        let ranges = Ranges::from_iter(ranges);
        assert_eq!((ranges.to_string().as_str(), ranges.slot_count()), ("0-19,30-30", 21));
        assert_eq!(serde_json::to_string(&ranges).unwrap(), "[[0,19],[30,30]]");
        assert_eq!(Ranges::default().to_string(), "none");
    }
}
