//! The autopilot's replicated record: its settings, and every change that it has begun.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use engine::placement::goals::Goal;
use engine::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// The settings of the autopilot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Policy {
    /// How long a node may be absent before its replicas are replaced, in milliseconds.
    pub grace_ms: u64,
    /// How long a group must be unchanged before it is split or merged, in milliseconds.
    pub cooldown_ms: u64,
    /// Balancing starts when a node holds this much more than another, and stops at half of it.
    pub tolerance_percent: u64,
    /// A larger group is split. Zero for no limit.
    pub split_bytes: u64,
    /// A group with more operations per second is split. Zero for no limit.
    pub split_ops: u64,
    /// A smaller group is merged. Zero disables merges.
    pub merge_bytes: u64,
    /// Merges leave at least this many groups. Zero stands for two per core of the cluster.
    pub min_groups: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            grace_ms: 600_000,
            cooldown_ms: 600_000,
            tolerance_percent: 20,
            split_bytes: 1 << 30,
            split_ops: 200_000,
            merge_bytes: 64 << 20,
            min_groups: 0,
        }
    }
}

impl Policy {
    /// Rejects settings under which the autopilot would undo its own changes. The error uses the
    /// caller's names for three of the settings.
    pub fn check(&self, [tolerance, merge_bytes, split_bytes]: [&str; 3]) -> Result<(), String> {
        if !(2..=1000).contains(&self.tolerance_percent) {
            return Err(format!("{tolerance} is {}; expected 2 to 1000", self.tolerance_percent));
        }
        if self.split_bytes > 0 && self.merge_bytes > self.split_bytes / 4 {
            return Err(format!(
                "{merge_bytes} ({}) must be at most a quarter of {split_bytes} ({}), or the halves \
                 of a split could be merged again",
                self.merge_bytes, self.split_bytes
            ));
        }
        Ok(())
    }
}

/// Why the members of a group are changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reason {
    /// A voter's node has been absent for the grace period.
    DeadNode,
    /// A voter's replica has stopped or is missing, or the group has too few voters.
    Repair,
    /// An interrupted change has left a learner, or a replica that is not a member.
    Cleanup,
    /// Too many voters share a zone.
    Zones,
    /// The nodes hold unequal numbers of bytes.
    Balance,
}

/// A change of one group's members. It keeps the number of voters, or refills the group by one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The node that must end up with a working voter.
    pub add: Option<u64>,
    /// The nodes that must end up without a replica.
    pub remove: BTreeSet<u64>,
    /// The number of voters afterwards.
    pub voters: usize,
    /// The cause.
    pub reason: Reason,
    /// The index of the configuration from which `add` may be removed, to rebuild its replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) removal_epoch: Option<u64>,
    /// Whether `add` is an additional voter. Earlier releases could not parse a new [`Reason`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_refill: bool,
}

impl Move {
    pub(crate) fn new(
        add: Option<u64>,
        remove: BTreeSet<u64>,
        voters: usize,
        reason: Reason,
    ) -> Self {
        Self { add, remove, voters, reason, removal_epoch: None, is_refill: false }
    }

    /// Returns the change that brings a group to this many voters, with a new one on `node`.
    pub(crate) fn refill(node: u64, voters: usize) -> Self {
        Self { is_refill: true, ..Self::new(Some(node), BTreeSet::new(), voters, Reason::Repair) }
    }

    /// Returns the members that the move must reach.
    pub fn goal(&self) -> Goal {
        let without = self.remove.iter().copied().map(NodeId).collect();
        Goal { with: self.add.into_iter().map(NodeId).collect(), without }
    }
}

/// A merge, or a split that copies slots. Group IDs include the generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reshard {
    /// The group that gives keys away.
    pub from: u64,
    /// The group that receives them.
    pub to: u64,
    /// For a split, the first slot that moves and the voters of the new group `to`.
    pub split: Option<(u16, Vec<u64>)>,
}

impl Reshard {
    /// Creates the record of a merge, or of a split if `split` is given.
    pub fn new(from: u64, to: u64, split: Option<(u16, Vec<u64>)>) -> Self {
        Self { from, to, split }
    }
}

/// A split in place. Group IDs include the generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Split {
    /// The group that is split.
    pub parent: u64,
    /// The new group.
    pub child: u64,
    /// The first key of the new group.
    pub key: Vec<u8>,
    /// The voters of both groups, in ascending order.
    pub voters: Vec<u64>,
}

impl Split {
    /// Creates the record of a split that is about to start.
    pub fn new(parent: u64, child: u64, key: Vec<u8>, voters: Vec<u64>) -> Self {
        Self { parent, child, key, voters }
    }
}

/// The value of the register in the home group, stored as JSON.
///
/// A change is recorded before its first step, so a new leader of that group continues it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Record {
    /// Whether new changes may start.
    pub enabled: bool,
    /// The settings.
    pub policy: Policy,
    /// Nonzero while an admin command runs, which increments it. No new change starts meanwhile.
    pub holds: u64,
    /// The zone that each node reported last.
    pub zones: BTreeMap<u64, String>,
    /// The nodes that have been absent for the grace period.
    pub dead: BTreeSet<u64>,
    /// The running moves, by group ID.
    pub moves: BTreeMap<u64, Move>,
    /// The running split or merge.
    pub reshard: Option<Reshard>,
    /// The highest group number that a split has taken.
    pub last_number: u64,
    /// The new groups of failed splits, until they are removed.
    pub abandoned: BTreeSet<u64>,
    /// Whether balancing has started and not yet reached half the tolerance.
    pub is_balancing: bool,
    /// The number of finished moves.
    pub moves_done: u64,
    /// The number of finished splits.
    pub splits_done: u64,
    /// The number of finished merges.
    pub merges_done: u64,
    /// The running splits in place. The Redis server has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<Split>,
    /// The nodes that get no replicas, even after a restart.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<u64>,
    /// The unfinished operation, such as a restore, until whose end no new change starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_by: Option<String>,
}

impl Record {
    /// Parses the JSON form. The empty text is the record of a cluster that never had one.
    ///
    /// # Errors
    /// The reason that the text is malformed.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    /// Returns the JSON form.
    #[must_use]
    pub fn encode(&self) -> String {
        crate::to_json(self)
    }

    /// Returns the number of running moves, splits and merges.
    #[must_use]
    pub fn running(&self) -> usize {
        self.moves.len() + self.splits.len() + usize::from(self.reshard.is_some())
    }

    /// Describes each running move, split and merge.
    #[must_use]
    pub fn changes(&self) -> Vec<String> {
        let moves = self.moves.iter();
        let moves = moves.map(|(id, change)| format!("group {}: {change}", GroupId(*id).number()));
        let splits = self.splits.iter().map(ToString::to_string);
        moves.chain(splits).chain(self.reshard.iter().map(ToString::to_string)).collect()
    }

    /// Whether a group takes part in a running split or merge.
    #[must_use]
    pub fn is_resharding(&self, id: u64) -> bool {
        self.reshard.as_ref().is_some_and(|job| [job.from, job.to].contains(&id))
            || self.splits.iter().any(|split| [split.parent, split.child].contains(&id))
    }

    /// Whether the nodes send heartbeats.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.enabled || self.running() > 0
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let old = Vec::from_iter(self.remove.iter().map(u64::to_string)).join(",");
        match self.add {
            Some(new) if self.is_refill => write!(f, "add a replica on node {new}")?,
            Some(new) if old.is_empty() => write!(f, "rebuild the replica on node {new}")?,
            Some(new) => write!(f, "move the replica from node {old} to node {new}")?,
            None => write!(f, "remove the replica on node {old}")?,
        }
        f.write_str(match self.reason {
            Reason::DeadNode => " (dead node)",
            Reason::Repair if self.is_refill => " (too few voters)",
            Reason::Repair => " (stopped or missing replica)",
            Reason::Cleanup => " (left by an interrupted change)",
            Reason::Zones => " (zones)",
            Reason::Balance => " (balance)",
        })
    }
}

impl fmt::Display for Reshard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] = [self.from, self.to].map(|id| GroupId(id).number());
        match &self.split {
            Some((slot, _)) => write!(f, "group {from}: split at slot {slot} into group {to}"),
            None => write!(f, "group {from}: merge into group {to}"),
        }
    }
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [parent, child] = [self.parent, self.child].map(|id| GroupId(id).number());
        write!(f, "group {parent}: split into group {child}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_and_drained_nodes_are_stored_only_if_there_are_any() {
        assert!(Record::default().encode().ends_with(r#""merges_done":0}"#));
        let splits = vec![Split::new(2, 3, b"k".into(), vec![1])];
        let record = Record { splits, drained: [4].into(), ..Record::default() };
        let end = r#""splits":[{"parent":2,"child":3,"key":[107],"voters":[1]}],"drained":[4]}"#;
        assert!(record.encode().ends_with(end));
        assert_eq!(Record::parse(&record.encode()), Ok(record));
    }

    #[test]
    fn a_refill_is_stored_as_a_repair() {
        let text = r#"{"add":4,"remove":[],"voters":3,"reason":"Repair","is_refill":true}"#;
        assert_eq!(crate::to_json(&Move::refill(4, 3)), text);
        assert_eq!(serde_json::from_str::<Move>(text).unwrap(), Move::refill(4, 3));
    }

    #[test]
    fn a_stored_record_keeps_parsing() {
        let text = r#"{"enabled":true,"policy":{"grace_ms":5000},"dead":[1],"later":0,
            "moves":{"7":{"add":4,"remove":[1],"voters":3,"reason":"DeadNode"},
            "8":{"add":4,"remove":[],"voters":3,"reason":"Repair","removal_epoch":6}},
            "reshard":{"from":2,"to":9,"split":[100,[2,3,4]]}}"#;
        let record = Record::parse(text).unwrap();
        assert_eq!(record.policy, Policy { grace_ms: 5000, ..Policy::default() });
        assert_eq!([7, 8].map(|id| record.moves[&id].removal_epoch), [None, Some(6)]);
        let change = record.moves[&7].to_string();
        assert_eq!(change, "move the replica from node 1 to node 4 (dead node)");
        assert_eq!((record.running(), Record::parse(&record.encode())), (3, Ok(record)));
    }
}
