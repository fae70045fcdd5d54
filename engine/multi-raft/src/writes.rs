//! The persist batch of a poll, grouped into one atomic write per group.

use std::borrow::Cow;
use std::iter;

use raft_core::{Entry, GroupId, HardState, SnapshotMeta};

use crate::ready::MultiReady;

/// The part of a [`MultiReady`] that one group must persist atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupWrite<'a> {
    /// The group.
    pub group: GroupId,
    /// A snapshot that replaces the group's log and state machine, before the entries.
    pub snapshot: Option<&'a SnapshotMeta>,
    /// Term, vote and commit, if they changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. The first replaces any stored entries at or after its index.
    pub entries: Cow<'a, [Entry]>,
}

impl MultiReady {
    /// Merges `snapshots`, `hard_states` and `entries_to_persist` into one write per group, in
    /// ascending order of group. It allocates only for a group with several chunks of entries.
    pub fn writes(&self) -> impl Iterator<Item = GroupWrite<'_>> {
        let mut snapshots = &self.snapshots[..];
        let mut hard_states = &self.hard_states[..];
        let mut chunks = &self.entries_to_persist[..];
        iter::from_fn(move || {
            let firsts = [first_group(snapshots), first_group(hard_states), first_group(chunks)];
            let group = firsts.into_iter().flatten().min()?;
            Some(GroupWrite {
                group,
                snapshot: take_group(&mut snapshots, group).last().map(|(_, meta)| meta),
                hard_state: take_group(&mut hard_states, group).last().map(|(_, hard)| *hard),
                entries: match take_group(&mut chunks, group) {
                    [(_, chunk)] => Cow::Borrowed(&**chunk),
                    several => several.iter().flat_map(|(_, chunk)| chunk).cloned().collect(),
                },
            })
        })
    }
}

fn first_group<T>(list: &[(GroupId, T)]) -> Option<GroupId> {
    list.first().map(|(group, _)| *group)
}

/// Removes and returns the leading items of `list` that belong to `group`.
fn take_group<'a, T>(list: &mut &'a [(GroupId, T)], group: GroupId) -> &'a [(GroupId, T)] {
    let (taken, rest) = list.split_at(list.iter().take_while(|(of, _)| *of == group).count());
    *list = rest;
    taken
}
