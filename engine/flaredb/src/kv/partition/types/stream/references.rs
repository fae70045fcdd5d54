//! Removes entries that consumer groups may refer to, and has the commands XDELEX and XACKDEL.
//!
//! A group refers to the entries that are pending in it, and to those that it has yet to read.

use std::ops::{Range, RangeInclusive};

use super::groups::{self, Group, Pending};
use super::ids;
use super::store::{self, Entry};
use crate::kv::partition::types::{
    Args, DbMut, Error, Kind, Meter, Pages, PagesMut, Reply, Result,
};
use crate::kv::partition::work;
use crate::rdb::StreamId;

/// The most pending entries that trimming passes, in all groups together.
const VISITS_MAX: u64 = 2_000_000;
/// The most pending entries that one command removes or looks up one by one.
const REMOVALS_MAX: u64 = 500_000;
const TOO_MANY_REMOVALS: Error = Error::new(
    "ERR the command would remove or look up more than 500000 pending entries; nothing was \
     changed; use several smaller commands",
);

/// What a removal does about references.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Policy {
    /// It leaves them.
    #[default]
    Keep,
    /// It removes the entries from the pending ones too.
    Delete,
    /// It removes only entries without any.
    Acknowledged,
}

impl Policy {
    pub(super) fn parse(args: &Args<'_>, at: usize) -> Option<Self> {
        let all =
            [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::Acknowledged)];
        all.into_iter().find(|(name, _)| args.is(at, name)).map(|(_, policy)| policy)
    }
}

/// Returns the pending entries of all groups with these IDs.
fn pending_in<'a>(
    stream: impl Pages<'a>,
    ids: RangeInclusive<StreamId>,
    meter: &Meter,
) -> Vec<(Group, StreamId)> {
    let mut all = Vec::new();
    for (_, group) in groups::all(stream) {
        let pending = Pending::range(stream, group.pending_ranks(stream, ids.clone()));
        all.extend(pending.map(|pending| (group, pending.id)));
    }
    meter.charge(work::VISIT * (groups::count(stream) + all.len() as u64));
    all
}

/// Returns the highest ID that every group has passed.
fn read_by_all<'a>(stream: impl Pages<'a>) -> StreamId {
    groups::all(stream).map(|(_, group)| group.last_id).min().unwrap_or(StreamId::MAX)
}

fn ids_of<'a>(stream: impl Pages<'a>, ranks: Range<u64>) -> Option<RangeInclusive<StreamId>> {
    let id = |rank| store::get(stream, rank).map(Entry::id);
    Some(id(ranks.start)?..=id(ranks.clone().next_back()?)?)
}

/// Counts the pending entries of all groups from the first to the last of these entries.
fn count_pending<'a>(stream: impl Pages<'a>, ranks: Range<u64>) -> u64 {
    let Some(ids) = ids_of(stream, ranks) else { return 0 };
    groups::all(stream)
        .map(|(_, group)| groups::len(group.pending_ranks(stream, ids.clone())))
        .sum()
}

/// Fails if [`release_oldest`] would take too long.
pub(super) fn check_release<'a>(stream: impl Pages<'a>, count: u64) -> Result<()> {
    check_removals(count_pending(stream, 0..count.min(store::len(stream))))
}

/// Fails if one command may not remove this many pending entries.
pub(super) fn check_removals(count: u64) -> Result<()> {
    if count > REMOVALS_MAX { Err(TOO_MANY_REMOVALS) } else { Ok(()) }
}

/// Removes the first `count` entries from the pending ones of every group.
pub(super) fn release_oldest(stream: &mut impl PagesMut, count: u64, meter: &Meter) {
    let Some(ids) = ids_of(stream.view(), 0..count) else { return };
    for (group, id) in pending_in(stream.view(), ids, meter) {
        if store::find(stream.view(), id).is_some() {
            meter.charge(work::PENDING_CHANGE);
            group.acknowledge(stream, id);
        }
    }
}

/// Removes up to `count` entries without references from the first `among`, oldest first. Returns
/// their number. It stops early if it has to pass too many pending entries.
pub(super) fn remove_unreferenced(
    stream: &mut impl PagesMut,
    count: u64,
    among: u64,
    meter: &Meter,
) -> u64 {
    let view = stream.view();
    let mut end = among.min(store::rank_after(view, read_by_all(view)));
    let (mut runs, mut removed, mut start) = (Vec::<Range<u64>>::new(), 0, 0);
    let mut visits_left = VISITS_MAX;
    while start < end && removed < count {
        // Each round searches all groups, so the rounds double in length.
        let mut ranks = start..end.min(start + count.max(start));
        while count_pending(view, ranks.clone()) > visits_left {
            ranks.end = start + (ranks.end - start) / 2;
            end = ranks.end;
        }
        let Some(ids) = ids_of(view, ranks.clone()) else { break };
        let mut pending = Vec::from_iter(pending_in(view, ids, meter).into_iter().map(|it| it.1));
        pending.sort_unstable();
        visits_left -= pending.len() as u64;
        let entries = ranks.clone().zip(store::range(view, ranks.clone()));
        let free = entries.filter(|(_, entry)| pending.binary_search(&entry.id()).is_err());
        for (rank, _) in free.take((count - removed) as usize) {
            match runs.last_mut().filter(|run| run.end == rank) {
                Some(run) => run.end += 1,
                None => runs.push(rank..rank + 1),
            }
            removed += 1;
        }
        meter.charge(work::SCAN * groups::len(ranks.clone()));
        start = ranks.end;
    }
    meter.charge(work::CHANGE * runs.len() as u64);
    runs.into_iter().rev().for_each(|run| store::remove(stream, run));
    removed
}

/// XDELEX.
pub(super) fn delete(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    delete_each(db, args, None, reply)
}

/// XACKDEL.
pub(super) fn acknowledge_and_delete(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    delete_each(db, args, Some(args.at(2)), reply)
}

/// Replies with 1 for a deleted entry, 2 for one that has references, and -1 for an unknown one.
fn delete_each(
    db: &mut DbMut<'_>,
    args: &Args<'_>,
    group: Option<&[u8]>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let stream = db.open(args.at(1), Kind::Stream)?;
    let (policy, words) = parse_options(args, 2 + usize::from(group.is_some()))?;
    let found = stream.and_then(|stream| match group {
        Some(name) => Group::get(stream.view(), name).map(|group| (stream, Some(group))),
        None => Some((stream, None)),
    });
    reply.array(words.len());
    let Some((mut stream, group)) = found else {
        words.for_each(|_| reply.integer(-1));
        return Ok(());
    };
    let ids = ids::parse_all(&args.from(0)[words])?;
    let searched = groups::all(stream.view()).take_while(|_| policy != Policy::Keep);
    let searched = Vec::from_iter(searched.map(|(_, group)| group));
    let lookups = (searched.len() * ids.len()) as u64;
    check_removals(lookups)?;
    args.meter().charge(work::PENDING_CHANGE * lookups);
    for id in ids {
        if group.is_some_and(|group| !group.acknowledge(&mut stream, id)) {
            reply.integer(-1);
        } else if policy == Policy::Acknowledged
            && searched.iter().any(|it| it.last_id < id || it.pending(stream.view(), id).is_some())
        {
            reply.integer(2);
        } else {
            if policy == Policy::Delete {
                searched.iter().for_each(|group| _ = group.acknowledge(&mut stream, id));
            }
            let is_deleted = store::delete(&mut stream, id);
            reply.integer(if is_deleted || group.is_some() { 1 } else { -1 });
        }
    }
    Ok(())
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id ...`, and returns the positions of the IDs.
fn parse_options(args: &Args<'_>, mut at: usize) -> Result<(Policy, Range<usize>)> {
    let (mut policy, mut ids) = (None, None);
    while at < args.len() {
        if let Some(given) = Policy::parse(args, at).filter(|_| policy.is_none()) {
            (policy, at) = (Some(given), at + 1);
        } else if at + 1 < args.len() && args.is(at, "ids") {
            let count = args.integer(at + 1).ok().filter(|count| *count > 0);
            let count = count.ok_or(Error::new("ERR Number of IDs must be a positive integer"))?;
            if count as usize > args.len() - at - 2 {
                return Err(Error::new(
                    "ERR The `numids` parameter must match the number of arguments",
                ));
            }
            let end = at + 2 + count as usize;
            (ids, at) = (Some(at + 2..end), end);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    Ok((policy.unwrap_or_default(), ids.ok_or(Error::new("ERR IDS option is required"))?))
}
