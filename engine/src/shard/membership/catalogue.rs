//! The catalogue of a shard's replicas and tombstones. Its records are stored in the shard's WAL
//! under a reserved group ID, so they are ordered with all other WAL data and become durable in the
//! same writes.
//!
//! A replica's record precedes its data, and a tombstone precedes the deletion of its log, so every
//! prefix that survives a crash is consistent.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use multi_raft::Tombstone;
use raft_core::{ConfState, Entry, EntryKind, GroupId, HardState, Index, LogId, NodeId, Term};

use super::annotations::{Annotation, Annotations};
use crate::api::codec::{put_nodes, take_bool, take_nodes};
use crate::api::nodes::{NodeRecord, NodeTable};
use crate::api::view::GroupSpec;

/// The reserved group ID of the catalogue. Its entries are regularly rewritten and purged.
pub const CATALOGUE: GroupId = wal::NOTES;
/// The term of all catalogue entries; there is only one writer.
const TERM: Term = Term(1);

/// A catalogue record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// The configured groups were imported. From here on, only the catalogue defines the replicas.
    Begun,
    /// A replica of a new group, with its initial voters.
    Created { group: GroupId, voters: Vec<NodeId> },
    /// A replica that joined an existing group, with its initial term.
    Joined { group: GroupId, term: Term },
    /// A replica that replaces a lost one, with its initial term and the group's initial voters.
    Rebuilt { group: GroupId, term: Term, voters: Vec<NodeId> },
    /// A destroyed replica.
    Buried(Tombstone),
    /// A node of the cluster.
    Node(NodeRecord),
    /// A restriction on a replica that its log does not record.
    Marked { group: GroupId, mark: Mark },
    /// A seed, a seal or the invitations of a replica.
    Annotated { group: GroupId, annotation: Annotation },
}

/// A restriction that a replica's log does not record. It lasts as long as the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// A predecessor on this node may have been active up to this term before its disk was lost.
    /// Zero if there certainly was none.
    Succeeds(Term),
    /// The log conflicts with the group's committed entries, so the replica must not participate.
    Stopped,
    /// The replica has lost acknowledged data, so it must not participate. It may be rebuilt.
    Lost,
}

impl Record {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Begun => out.put_u8(1),
            Self::Created { group, voters } => {
                out.put_u8(2);
                out.put_u64_le(group.0);
                put_nodes(&mut out, voters);
            }
            Self::Joined { group, term } => {
                out.put_u8(3);
                out.put_u64_le(group.0);
                out.put_u64_le(term.0);
            }
            Self::Buried(Tombstone { group, term, last, gone }) => {
                out.put_u8(4);
                out.put_u64_le(group.0);
                out.put_u64_le(term.0);
                out.put_u8(u8::from(*gone));
                out.put_u64_le(last.term.0);
                out.put_u64_le(last.index.0);
            }
            Self::Node(record) => {
                out.put_u8(5);
                record.put(&mut out);
            }
            Self::Marked { group, mark: Mark::Succeeds(term) } => {
                out.put_u8(6);
                out.put_u64_le(group.0);
                out.put_u64_le(term.0);
            }
            Self::Marked { group, mark: Mark::Stopped } => {
                out.put_u8(7);
                out.put_u64_le(group.0);
            }
            Self::Rebuilt { group, term, voters } => {
                out.put_u8(8);
                out.put_u64_le(group.0);
                out.put_u64_le(term.0);
                put_nodes(&mut out, voters);
            }
            Self::Marked { group, mark: Mark::Lost } => {
                out.put_u8(9);
                out.put_u64_le(group.0);
            }
            Self::Annotated { group, annotation } => annotation.put(*group, &mut out),
        }
        out.into()
    }

    pub(in crate::shard) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let group = |rest: &mut &[u8]| rest.try_get_u64_le().ok().map(GroupId);
        let term = |rest: &mut &[u8]| rest.try_get_u64_le().ok().map(Term);
        let record = match rest.try_get_u8().ok()? {
            1 => Self::Begun,
            2 => Self::Created { group: group(&mut rest)?, voters: take_nodes(&mut rest)? },
            3 => Self::Joined { group: group(&mut rest)?, term: term(&mut rest)? },
            4 => {
                let (group, left) = (group(&mut rest)?, term(&mut rest)?);
                let mut tombstone = Tombstone::of_term(group, left, take_bool(&mut rest)?);
                // Older versions stored only the term.
                if !rest.is_empty() {
                    let term = term(&mut rest)?;
                    tombstone.last = LogId::new(term, Index(rest.try_get_u64_le().ok()?));
                }
                Self::Buried(tombstone)
            }
            5 => Self::Node(NodeRecord::take(&mut rest)?),
            6 => {
                let (group, term) = (group(&mut rest)?, term(&mut rest)?);
                Self::Marked { group, mark: Mark::Succeeds(term) }
            }
            7 => Self::Marked { group: group(&mut rest)?, mark: Mark::Stopped },
            8 => {
                let (group, term) = (group(&mut rest)?, term(&mut rest)?);
                Self::Rebuilt { group, term, voters: take_nodes(&mut rest)? }
            }
            9 => Self::Marked { group: group(&mut rest)?, mark: Mark::Lost },
            kind => {
                let group = group(&mut rest)?;
                Self::Annotated { group, annotation: Annotation::take(kind, &mut rest)? }
            }
        };
        rest.is_empty().then_some(record)
    }

    /// Returns the hard state and entry that store this record at `index`.
    pub(in crate::shard) fn entry(&self, index: Index) -> (HardState, Entry) {
        let id = LogId::new(TERM, index);
        let hard = HardState { term: TERM, vote: None, commit: index };
        (hard, Entry { id, kind: EntryKind::Normal, data: self.encode() })
    }
}

/// The initial state of a replica, as recorded in the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The group.
    pub group: GroupId,
    /// The initial configuration; empty if the replica joined an existing group.
    pub conf: ConfState,
    /// The initial term.
    pub term: Term,
}

impl Origin {
    /// Returns the hard state to start with, given the one `found` in the WAL. The WAL records only
    /// term changes. If its term is below the initial term, the replica starts in the initial term,
    /// in which it has not voted.
    #[must_use]
    pub fn hard_state(&self, found: Option<HardState>) -> HardState {
        let found = found.unwrap_or_default();
        let began = HardState { term: self.term, vote: None, ..found };
        if found.term < self.term { began } else { found }
    }

    /// Whether the tombstone covers this replica. It does not cover a later replica of the same
    /// group: renewal may rewrite an old tombstone after that replica's record.
    fn ends_with(&self, tombstone: &Tombstone) -> bool {
        let later = self.group == tombstone.group && self.term > tombstone.term;
        self.group <= tombstone.group && (tombstone.gone || !later)
    }
}

/// The replicas, tombstones and node records of a shard, rebuilt from its WAL.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    pub(crate) begun: bool,
    /// Keyed by group number.
    origins: BTreeMap<u64, Origin>,
    tombstones: BTreeMap<u64, Tombstone>,
    pub(crate) marks: BTreeMap<GroupId, Mark>,
    annotations: Annotations,
    pub(crate) nodes: NodeTable,
    /// The index of the next record.
    pub(crate) next: Index,
}

impl Catalogue {
    /// Creates an empty catalogue.
    #[must_use]
    pub fn new() -> Self {
        Self { next: Index(1), ..Self::default() }
    }

    /// Replays the entries of [`CATALOGUE`] in order. Returns `None` if any cannot be decoded.
    #[must_use]
    pub fn read<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Option<Self> {
        let mut catalogue = Self::new();
        for entry in entries {
            catalogue.note(Record::decode(&entry.data)?);
            catalogue.next = entry.id.index.next();
        }
        Some(catalogue)
    }

    /// Returns the existing replicas, in ascending order of group number.
    pub fn origins(&self) -> impl Iterator<Item = &Origin> {
        self.origins.values()
    }

    /// Returns the tombstones, one per group number.
    pub fn tombstones(&self) -> impl Iterator<Item = Tombstone> + '_ {
        self.tombstones.values().copied()
    }

    /// Returns whether WAL data or snapshots of `group` belong to a destroyed replica. A crash
    /// between the tombstone and the deletion leaves such data behind.
    #[must_use]
    pub fn is_dead(&self, group: GroupId) -> bool {
        let buried = self.tombstones.get(&group.number()).is_some_and(|t| t.group >= group);
        // No tombstone applies to the catalogue itself.
        buried && self.origin(group).is_none() && group != CATALOGUE
    }

    /// Imports the configured groups on the first start. Returns the entries, with their hard
    /// states, that the caller must append to [`CATALOGUE`] in order and before any replica data.
    /// Returns none on later starts.
    pub fn begin<'a>(
        &mut self,
        here: impl IntoIterator<Item = &'a GroupSpec>,
    ) -> Vec<(HardState, Entry)> {
        if self.begun {
            return Vec::new();
        }
        let created = |g: &GroupSpec| Record::Created { group: g.id, voters: g.replicas.clone() };
        let records = here.into_iter().map(created).chain([Record::Begun]).collect();
        self.append(records)
    }

    /// Lets the replicas that are marked as lost run again. Returns the entries to append.
    pub(crate) fn accept_losses(&mut self) -> Vec<(HardState, Entry)> {
        let lost = self.marks.iter().filter(|(_, mark)| **mark == Mark::Lost);
        let mark = Mark::Succeeds(Term(0));
        let records = lost.map(|(group, _)| Record::Marked { group: *group, mark }).collect();
        self.append(records)
    }

    /// Applies `records` and returns the entries that store them.
    pub(crate) fn append(&mut self, records: Vec<Record>) -> Vec<(HardState, Entry)> {
        let entries = records.into_iter().map(|record| {
            let entry = record.entry(self.next);
            self.next = self.next.next();
            self.note(record);
            entry
        });
        entries.collect()
    }

    pub(in crate::shard) fn annotations(&self) -> &Annotations {
        &self.annotations
    }

    fn origin(&self, group: GroupId) -> Option<&Origin> {
        self.origins.get(&group.number()).filter(|origin| origin.group == group)
    }

    pub(crate) fn note(&mut self, record: Record) {
        match record {
            Record::Begun => self.begun = true,
            Record::Created { group, voters } => {
                let origin = Origin { group, conf: ConfState::of_voters(voters), term: Term(0) };
                self.origins.insert(group.number(), origin);
            }
            Record::Joined { group, term } => {
                let origin = Origin { group, conf: ConfState::default(), term };
                self.origins.insert(group.number(), origin);
            }
            Record::Rebuilt { group, term, voters } => {
                let origin = Origin { group, conf: ConfState::of_voters(voters), term };
                self.origins.insert(group.number(), origin);
            }
            Record::Buried(tombstone) => {
                let number = tombstone.group.number();
                let ends = |origin: &Origin| origin.ends_with(&tombstone);
                if let Some(ended) = self.origins.get(&number).filter(|origin| ends(origin)) {
                    self.marks.remove(&ended.group);
                    self.annotations.remove(ended.group);
                    self.origins.remove(&number);
                }
                self.tombstones.insert(number, tombstone);
            }
            Record::Node(record) => {
                self.nodes.merge(record);
            }
            Record::Marked { group, mark } => {
                self.marks.insert(group, mark);
            }
            Record::Annotated { group, annotation } => {
                if matches!(annotation, Annotation::Seeded(_)) {
                    self.note(Record::Joined { group, term: Term(0) });
                }
                // Otherwise the replica's record was purged. If it still exists, both follow again.
                if self.origin(group).is_some() {
                    self.annotations.insert(group, annotation);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: GroupId = GroupId(7);

    fn buried(group: GroupId, term: u64, gone: bool) -> Record {
        Record::Buried(Tombstone::of_term(group, Term(term), gone))
    }

    fn read(records: &[Record]) -> Catalogue {
        let entry = |(place, record): (usize, &Record)| record.entry(Index(place as u64 + 1)).1;
        Catalogue::read(&records.iter().enumerate().map(entry).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn the_last_word_on_a_number_counts() {
        let voters = vec![NodeId(1), NodeId(2)];
        let next = G.next_generation().unwrap();
        let mut records = vec![Record::Begun, Record::Created { group: G, voters: voters.clone() }];
        let groups = |records: &[Record]| read(records).origins().cloned().collect::<Vec<_>>();
        let conf = ConfState::of_voters(voters.clone());
        assert_eq!(groups(&records), [Origin { group: G, conf, term: Term(0) }]);
        records.push(buried(G, 4, false));
        assert_eq!(groups(&records), []);
        records.push(Record::Joined { group: G, term: Term(5) });
        let conf = ConfState::default();
        assert_eq!(groups(&records), [Origin { group: G, conf, term: Term(5) }]);
        records.push(buried(G, 6, true));
        records.push(Record::Created { group: next, voters });
        assert_eq!(read(&records).origins().map(|o| o.group).collect::<Vec<_>>(), [next]);
        let dead: Vec<_> = read(&records).tombstones().collect();
        assert_eq!(dead, [Tombstone::of_term(G, Term(6), true)]);
        assert_eq!(read(&records).next, Index(7));
        records.push(buried(CATALOGUE, 0, true));
        let last = read(&records);
        assert!(last.is_dead(G) && !last.is_dead(next) && !last.is_dead(CATALOGUE));
    }

    #[test]
    fn a_configuration_is_taken_over_once() {
        let spec = |id| GroupSpec { id: GroupId(id), replicas: vec![NodeId(1)] };
        let mut catalogue = Catalogue::new();
        let entries = catalogue.begin(&[spec(1), spec(3)]);
        let indexes: Vec<u64> = entries.iter().map(|(_, entry)| entry.id.index.0).collect();
        assert_eq!(indexes, [1, 2, 3]);
        let mut again = Catalogue::read(entries.iter().map(|(_, entry)| entry)).unwrap();
        assert_eq!(again.origins().map(|o| o.group.0).collect::<Vec<_>>(), [1, 3]);
        assert_eq!((again.begin(&[spec(1), spec(2)]), again.next), (Vec::new(), Index(4)));
    }

    #[test]
    fn a_crash_while_records_are_written_again_ends_no_replica() {
        let next = G.next_generation().unwrap();
        let other = GroupId(9);
        let mut records = vec![
            Record::Begun,
            Record::Created { group: G, voters: vec![NodeId(1)] },
            buried(G, 4, true),
            Record::Created { group: next, voters: vec![NodeId(1)] },
            buried(other, 8, false),
            Record::Joined { group: other, term: Term(9) },
        ];
        let before = read(&records);
        let origins: Vec<Origin> = before.origins().cloned().collect();
        assert_eq!(origins.len(), 2);
        let again = [0, 2, 3, 4, 5].map(|place: usize| records[place].clone());
        for record in again {
            records.push(record);
            assert!(read(&records).origins().eq(&origins), "{:?}", records.last());
        }
        records.push(buried(other, 9, false));
        assert_eq!(read(&records).origins().map(|o| o.group).collect::<Vec<_>>(), [next]);
    }

    #[test]
    fn a_mark_lasts_as_long_as_its_replica() {
        let marked = |mark| Record::Marked { group: G, mark };
        let created = Record::Created { group: G, voters: vec![NodeId(1)] };
        let mut records = vec![created.clone(), marked(Mark::Succeeds(Term(6)))];
        let mark = |records: &[Record]| read(records).marks.get(&G).copied();
        assert_eq!(mark(&records), Some(Mark::Succeeds(Term(6))));
        // Written again, one after the other.
        records.extend([marked(Mark::Stopped), created]);
        assert_eq!(mark(&records), Some(Mark::Stopped));
        records.push(buried(G, 7, false));
        assert_eq!(mark(&records), None);
    }

    #[test]
    fn a_replica_is_never_in_an_earlier_term_than_it_began_in() {
        let origin = Origin { group: G, conf: ConfState::default(), term: Term(5) };
        let hard = |term, vote, commit| HardState { term: Term(term), vote, commit: Index(commit) };
        assert_eq!(origin.hard_state(None), hard(5, None, 0));
        // It has entries, and was in no other term yet.
        assert_eq!(origin.hard_state(Some(hard(0, None, 3))), hard(5, None, 3));
        for found in [hard(5, Some(NodeId(2)), 3), hard(6, None, 3)] {
            assert_eq!(origin.hard_state(Some(found)), found);
        }
    }

    #[test]
    fn what_is_no_record_is_refused() {
        let entry = |data: &'static [u8]| Entry {
            data: Bytes::from_static(data),
            ..Record::Begun.entry(Index(1)).1
        };
        for data in [&b""[..], b"\x09", b"\x01\x01", b"\x02\x01", b"\x04\0\0\0\0\0\0\0\0"] {
            assert!(Catalogue::read([&entry(data)]).is_none(), "{data:?}");
        }
    }
}
