//! The catalogue's facts about the creation and recovery of groups. Each ends with its replica.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::BufMut;
use raft_core::{GroupId, NodeId};

use crate::api::codec::{put_nodes, take_nodes};
use crate::api::cut::{put_words, take_words};
use crate::api::seeding::Seed;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Annotation {
    /// The replica runs only from a snapshot. This record also creates it, so that no crash can
    /// leave it as an empty replica.
    Seeded(Seed),
    /// The replica may have applied uncommitted entries, so it must not take part in its group.
    Sealed,
    /// These voters may have missed the group's creation. Replaces the earlier list.
    Invites(Vec<NodeId>),
    /// The seeded replica was reserved for a split of this group.
    ChildOf(GroupId),
    /// For invited voters, a run of each that began before the group could run.
    InvitedRuns(Runs),
}

/// An incarnation of each of these nodes.
pub(crate) type Runs = BTreeMap<NodeId, u64>;

impl Annotation {
    /// Appends the whole catalogue record.
    pub(in crate::shard) fn put(&self, group: GroupId, out: &mut Vec<u8>) {
        out.put_u8(match self {
            Self::Seeded(_) => 10,
            Self::Sealed => 11,
            Self::Invites(_) => 12,
            Self::ChildOf(_) => 13,
            Self::InvitedRuns(_) => 14,
        });
        out.put_u64_le(group.0);
        match self {
            Self::Seeded(seed) => seed.put(out),
            Self::Sealed => {}
            Self::Invites(nodes) => put_nodes(out, nodes),
            Self::ChildOf(parent) => out.put_u64_le(parent.0),
            Self::InvitedRuns(runs) => {
                put_nodes(out, &Vec::from_iter(runs.keys().copied()));
                put_words(out, runs.values().copied());
            }
        }
    }

    /// Decodes the part of a record that follows its kind and group.
    pub(in crate::shard) fn take(kind: u8, rest: &mut &[u8]) -> Option<Self> {
        match kind {
            10 => Seed::take(rest).map(Self::Seeded),
            11 => Some(Self::Sealed),
            12 => take_nodes(rest).map(Self::Invites),
            13 => take_words(rest).map(|[parent]| Self::ChildOf(GroupId(parent))),
            14 => {
                let nodes = take_nodes(rest)?.into_iter();
                let runs = nodes.map(|node| take_words(rest).map(|[run]| (node, run)));
                runs.collect::<Option<_>>().map(Self::InvitedRuns)
            }
            _ => None,
        }
    }
}

/// The annotations of a shard's replicas.
#[derive(Clone, Default)]
pub(in crate::shard) struct Annotations {
    seeds: BTreeMap<GroupId, Seed>,
    sealed: BTreeSet<GroupId>,
    invitees: BTreeMap<GroupId, Vec<NodeId>>,
    parents: BTreeMap<GroupId, GroupId>,
    invited_runs: BTreeMap<GroupId, Runs>,
}

/// Lists the children of splits without their parents, which the simulator would report once they
/// are destroyed. A parent's ID is part of the child's creation record, from which a voter that
/// starts late creates the child. It ends with the child.
impl fmt::Debug for Annotations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, sealed, invitees, parents, invited_runs } = self;
        f.debug_struct("Annotations")
            .field("seeds", seeds)
            .field("sealed", sealed)
            .field("invitees", invitees)
            .field("children", &parents.keys())
            .field("invited_runs", invited_runs)
            .finish()
    }
}

impl Annotations {
    pub(in crate::shard) fn insert(&mut self, group: GroupId, annotation: Annotation) {
        match annotation {
            Annotation::Seeded(seed) => _ = self.seeds.insert(group, seed),
            Annotation::Sealed => _ = self.sealed.insert(group),
            Annotation::Invites(nodes) if nodes.is_empty() => {
                self.invitees.remove(&group);
                self.invited_runs.remove(&group);
            }
            Annotation::Invites(nodes) => _ = self.invitees.insert(group, nodes),
            Annotation::ChildOf(parent) => _ = self.parents.insert(group, parent),
            Annotation::InvitedRuns(runs) => _ = self.invited_runs.insert(group, runs),
        }
    }

    pub(in crate::shard) fn remove(&mut self, group: GroupId) {
        self.seeds.remove(&group);
        self.sealed.remove(&group);
        self.invitees.remove(&group);
        self.parents.remove(&group);
        self.invited_runs.remove(&group);
    }

    /// Returns the annotations of a replica, starting with its seed.
    pub(in crate::shard) fn of(&self, group: GroupId) -> impl Iterator<Item = Annotation> {
        let seeded = self.seed(group).cloned().map(Annotation::Seeded);
        let sealed = self.is_sealed(group).then_some(Annotation::Sealed);
        let invites = self.invitees.get(&group).cloned().map(Annotation::Invites);
        let child_of = self.parent(group).map(Annotation::ChildOf);
        let runs = self.invited_runs(group).cloned().map(Annotation::InvitedRuns);
        [seeded, sealed, invites, child_of, runs].into_iter().flatten()
    }

    pub(in crate::shard) fn seed(&self, group: GroupId) -> Option<&Seed> {
        self.seeds.get(&group)
    }

    pub(in crate::shard) fn parent(&self, child: GroupId) -> Option<GroupId> {
        self.parents.get(&child).copied()
    }

    #[inline]
    pub(in crate::shard) fn is_sealed(&self, group: GroupId) -> bool {
        !self.sealed.is_empty() && self.sealed.contains(&group)
    }

    pub(in crate::shard) fn invitees(&self, group: GroupId) -> &[NodeId] {
        self.invitees.get(&group).map(Vec::as_slice).unwrap_or_default()
    }

    pub(in crate::shard) fn invited_runs(&self, group: GroupId) -> Option<&Runs> {
        self.invited_runs.get(&group)
    }

    pub(in crate::shard) fn groups_inviting(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        let inviting = self.invitees.iter().filter(move |(_, nodes)| nodes.contains(&node));
        inviting.map(|(group, _)| *group)
    }
}

#[cfg(test)]
mod tests {
    use multi_raft::Tombstone;
    use raft_core::{Index, LogId, Term};

    use super::*;
    use crate::api::cut::encode;
    use crate::shard::membership::catalogue::{Catalogue, Record};

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn the_format_of_the_records_is_stable() {
        let last = LogId::new(Term(4), Index(9));
        let seed = Seed { last, fingerprint: 77, voters: vec![NodeId(2)] };
        for (annotation, kind, words) in [
            (Annotation::Seeded(seed), 10u8, encode([7, 4, 9, 77, 1, 2])),
            (Annotation::Sealed, 11, encode([7])),
            (Annotation::Invites(vec![NodeId(3)]), 12, encode([7, 1, 3])),
            (Annotation::ChildOf(GroupId(5)), 13, encode([7, 5])),
            (Annotation::InvitedRuns([(NodeId(3), 88)].into()), 14, encode([7, 1, 3, 88])),
        ] {
            let record = Record::Annotated { group: GROUP, annotation };
            let bytes = [&[kind][..], &words[..]].concat();
            assert_eq!(record.entry(Index(1)).1.data, bytes);
            assert_eq!(Record::decode(&bytes), Some(record));
            assert_eq!(Record::decode(&bytes[..bytes.len() - 1]), None);
        }
    }

    #[test]
    fn a_seal_does_not_pass_to_the_next_replica() {
        let records = [
            Record::Joined { group: GROUP, term: Term(0) },
            Record::Annotated { group: GROUP, annotation: Annotation::Sealed },
            Record::Buried(Tombstone::of_term(GROUP, Term(2), false)),
            Record::Joined { group: GROUP, term: Term(3) },
        ];
        // In the last case, the first record has been purged.
        for (range, is_sealed) in [(0..2, true), (0..4, false), (1..4, false)] {
            let mut catalogue = Catalogue::new();
            catalogue.append(records[range].to_vec());
            assert_eq!(catalogue.annotations().is_sealed(GROUP), is_sealed);
        }
    }
}
