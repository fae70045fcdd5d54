//! Follows the replicated ownership of every group, entry by entry, and checks each handoff.
//!
//! It sees an entry when the first replica applies it. Only applied state sends mail, so it sees a
//! cause in one group before its effect in another.

use std::collections::BTreeMap;

use engine::{Entry, GroupId, LogId};
use flaredb::kv::handoff::{Ownership, PartitionInfo};
use flaredb::kv::{Contents as Value, Kv, Write};
use flaredb::rdb::payload;
use flaredb::slots::SlotSet;

use super::cuts::CutCheck;
use super::transactions::LockCheck;
use super::{Count, ReshardCounts};

/// The deadline and the fields of a key, each with its value and deadline. A string is one field
/// without a name.
type Record = (Option<u64>, Vec<(String, String, Option<u64>)>);
pub(super) type Contents = BTreeMap<String, Record>;

/// A protocol step that a group has applied.
pub(super) struct Transition {
    pub(super) group: GroupId,
    pub(super) step: Count,
    /// The other group of the handoff.
    pub(super) peer: Option<GroupId>,
    /// The slots that changed hands.
    pub(super) slots: SlotSet,
    /// For the trace.
    pub(super) detail: String,
}

/// The checker's results since they were last taken.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) transitions: Vec<Transition>,
    /// A group that has applied a part of a staged write, but not its last.
    pub(super) staging: Option<GroupId>,
    pub(super) violations: Vec<String>,
    pub(super) counts: ReshardCounts,
}

/// Slots between Release and Owned.
struct InTransit {
    from: GroupId,
    to: GroupId,
    slots: SlotSet,
    epoch: u32,
    contents: Contents,
}

struct Group {
    /// The commands applied so far.
    log: Vec<Entry>,
    ownership: Ownership,
}

#[derive(Default)]
pub(super) struct OwnershipCheck {
    pub(super) cuts: CutCheck,
    pub(super) locks: LockCheck,
    /// The engine may end a batch early, so no replica can apply ahead of it.
    pub(super) has_short_slices: bool,
    /// The autopilot's record and its version, after each entry that is not checked yet.
    pub(super) records: Vec<(u64, String)>,
    groups: BTreeMap<GroupId, Group>,
    in_transit: Vec<InTransit>,
    releases: u64,
    /// The slots that came back to an earlier owner, in order.
    returns: Vec<SlotSet>,
    findings: Findings,
}

pub(super) fn has_parts(machine: &dyn engine::StateMachine) -> bool {
    machine.staging().is_some_and(|staging| !staging.pending().is_empty())
}

pub(super) fn contents(kv: &Kv, slots: &SlotSet) -> Contents {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let record = |(key, deadline, value)| {
        let mut fields: Vec<_> = match value {
            Value::String(value) => vec![(String::new(), text(value), None)],
            Value::Hash(_, all) => all.map(|(n, v)| (text(n), text(v), None)).collect(),
            Value::FadingHash(all) => {
                all.iter().map(|(n, v, at)| (text(n), text(v), *at)).collect()
            }
            // A collection has the same order on all replicas, so its payload can be compared.
            collection => {
                let dump = payload(|writer| collection.write(writer, b"", None));
                vec![(String::new(), dump.unwrap_or_default().escape_ascii().to_string(), None)]
            }
        };
        fields.sort();
        (text(key), (deadline, fields))
    };
    kv.export_in(slots).map(record).collect()
}

impl OwnershipCheck {
    pub(super) fn take_findings(&mut self) -> Findings {
        std::mem::take(&mut self.findings)
    }

    /// The latest ownership of every group that has ever existed.
    pub(super) fn groups(&self) -> impl Iterator<Item = (GroupId, &Ownership)> {
        self.groups.iter().map(|(id, group)| (*id, &group.ownership))
    }

    /// The slots that are being copied or are in transit.
    pub(super) fn moving(&self) -> SlotSet {
        let outgoing = self.groups().filter_map(|(_, ownership)| ownership.outgoing.as_ref());
        outgoing.fold(SlotSet::default(), |all, outgoing| all.union(&outgoing.slots))
    }

    /// The group that serves a slot, or that has released it last.
    pub(super) fn last_owner(&self, slot: u16) -> Option<GroupId> {
        let owns =
            |ownership: &Ownership| ownership.partitions.iter().any(|p| p.slots.contains(slot));
        let owner = self.groups().find(|(_, ownership)| owns(ownership)).map(|(group, _)| group);
        owner.or_else(|| self.in_transit.iter().find(|t| t.slots.contains(slot)).map(|t| t.from))
    }

    pub(super) fn releases(&self) -> u64 {
        self.releases
    }

    pub(super) fn returns(&self) -> &[SlotSet] {
        &self.returns
    }

    /// The commands of a group that some replica has applied.
    pub(super) fn log(&self, group: GroupId) -> &[Entry] {
        self.groups.get(&group).map_or(&[], |group| &group.log)
    }

    /// The IDs of up to `count` commands from `first` on that some replica has applied.
    pub(super) fn applied_from(&self, group: GroupId, first: LogId, count: usize) -> Vec<LogId> {
        let (log, count) = (self.log(group), if self.has_short_slices { 1 } else { count });
        let start = log.partition_point(|entry| entry.id.index < first.index);
        log[start..].iter().take(count).map(|entry| entry.id).collect()
    }

    /// A node has created an empty state machine.
    pub(super) fn created(&mut self, group: GroupId, kv: &Kv) {
        if self.groups.contains_key(&group) {
            return;
        }
        let ownership = kv.ownership();
        self.check_unowned(group, &ownership.slots());
        self.groups.insert(group, Group { log: Vec::new(), ownership });
    }

    /// A replica has ended a step in the middle of an entry.
    pub(super) fn paused(&mut self) {
        self.findings.counts.add(Count::Pauses);
    }

    /// A node has restored a snapshot.
    pub(super) fn restored(&mut self, kv: &Kv) {
        self.findings.counts.add_if(!kv.ownership().is_idle(), Count::Restores);
        self.findings.counts.add_if(has_parts(kv), Count::PartRestores);
        self.locks.restored(kv);
    }

    fn check_unowned(&mut self, group: GroupId, slots: &SlotSet) {
        for (other, Group { ownership, .. }) in self.groups.iter().filter(|(id, _)| **id != group) {
            let shared = ownership.slots().intersection(slots);
            if !shared.is_empty() {
                let what = format!("One Owner: groups {other} and {group} both own slots {shared}");
                self.findings.violations.push(what);
            }
        }
    }

    /// The first replica has applied `entry`, which leaves `kv`.
    pub(super) fn applied(&mut self, id: GroupId, entry: &Entry, kv: &Kv) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.log.push(entry.clone());
        self.records.extend(kv.autopilot_record().map(|(version, text)| (version, text.into())));
        // A transaction that waits for incoming slots can commit in the entry that installs them.
        // Their contents at the moment of the handoff are then not observable.
        let installed = (!self.locks.coordinates(id)).then_some(kv);
        self.locks.applied(id, entry, kv);
        self.findings.counts.add_if(has_parts(kv), Count::Parts);
        self.findings.staging = has_parts(kv).then_some(id);
        let new = kv.ownership();
        self.cuts.note(id, entry.id.index, new.outgoing.as_ref().is_none_or(|o| !o.released));
        let old = std::mem::replace(&mut group.ownership, new.clone());
        if let Some(why) = new.failure.as_ref().filter(|why| why.contains("verification")) {
            self.findings.violations.push(format!("Copy Verified: group {id} reports: {why}"));
        }
        let (lost, gained) =
            (old.slots().difference(&new.slots()), new.slots().difference(&old.slots()));
        if !lost.is_empty() {
            self.released(id, lost, &new, kv);
        }
        if !gained.is_empty() {
            self.check_unowned(id, &gained);
            let released = SlotSet::from_iter(old.released.iter().map(|earlier| earlier.slots));
            self.returns.push(gained.intersection(&released));
            self.owned(id, gained, &new, installed);
        }
        self.note_source_steps(id, &old, &new);
        self.note_target_steps(id, &old, &new, Write::decode(&entry.data).is_none());
    }

    fn step(&mut self, group: GroupId, step: Count, peer: Option<u64>, slots: SlotSet, why: &str) {
        let peer = peer.map(GroupId);
        let detail = format!("peer {peer:?} slots {slots} {why}");
        self.findings.transitions.push(Transition { group, step, peer, slots, detail });
    }

    fn released(&mut self, from: GroupId, slots: SlotSet, ownership: &Ownership, kv: &Kv) {
        let Some(outgoing) = ownership.outgoing.as_ref().filter(|o| o.released && o.slots == slots)
        else {
            let what = format!("One Owner: group {from} dropped slots {slots} without a release");
            return self.findings.violations.push(what);
        };
        let (to, epoch, contents) = (GroupId(outgoing.to), outgoing.epoch, contents(kv, &slots));
        self.releases += 1;
        self.step(from, Count::Release, Some(to.0), slots.clone(), "");
        self.in_transit.push(InTransit { from, to, slots, epoch, contents });
    }

    fn owned(&mut self, to: GroupId, mut slots: SlotSet, ownership: &Ownership, kv: Option<&Kv>) {
        let is_owned = |t: &InTransit| {
            let fits =
                |p: &&PartitionInfo| p.epoch == t.epoch && p.slots.difference(&t.slots).is_empty();
            let ranges = ownership.partitions.iter().filter(fits).flat_map(|p| p.slots.ranges());
            t.to == to && t.slots == ranges.copied().collect()
        };
        while let Some(place) = self.in_transit.iter().position(is_owned) {
            let InTransit { from, slots: owned, contents: sent, .. } =
                self.in_transit.remove(place);
            if let Some(kv) = kv {
                self.compare(from, &sent, to, &contents(kv, &owned));
            }
            slots = slots.difference(&owned);
            self.step(to, Count::Owned, Some(from.0), owned, "");
        }
        if !slots.is_empty() {
            let what =
                format!("One Owner: group {to} took slots {slots} that were not released to it");
            self.findings.violations.push(what);
        }
    }

    fn compare(&mut self, from: GroupId, sent: &Contents, to: GroupId, received: &Contents) {
        sent.iter().for_each(|_| self.findings.counts.add(Count::KeysCompared));
        let mut keys = sent.keys().chain(received.keys());
        if let Some(key) = keys.find(|key| sent.get(*key) != received.get(*key)) {
            let (sent, received) = (sent.get(key), received.get(key));
            self.findings.violations.push(format!(
                "Equal Contents: group {from} released {key} as {sent:?}, but group {to} owns it \
                 as {received:?}"
            ));
        }
    }

    fn note_source_steps(&mut self, group: GroupId, old: &Ownership, new: &Ownership) {
        let none = SlotSet::default;
        match (&old.outgoing, &new.outgoing) {
            (Some(old), Some(new)) if old.slots == new.slots => {
                if new.throttled && !old.throttled {
                    self.step(group, Count::Throttle, Some(new.to), none(), "");
                } else if new.copied_bytes != old.copied_bytes && !new.released {
                    self.step(group, Count::Ack, Some(new.to), none(), "");
                }
            }
            (_, Some(new)) => self.step(group, Count::Start, Some(new.to), new.slots.clone(), ""),
            (_, None) => {}
        }
        if let (Some(ended), None, Some(why)) = (&old.outgoing, &new.outgoing, &new.failure) {
            self.step(group, Count::Cancel, Some(ended.to), ended.slots.clone(), why);
        }
        if new.sweeping && !old.sweeping {
            self.step(group, Count::Sweep, None, none(), "");
        }
        if new.is_retired() && !old.is_retired() {
            self.step(group, Count::Retire, None, none(), "");
        }
    }

    fn note_target_steps(
        &mut self,
        group: GroupId,
        old: &Ownership,
        new: &Ownership,
        is_mail: bool,
    ) {
        for incoming in &new.incoming {
            let source = self.groups.get(&GroupId(incoming.from));
            let outgoing = source.and_then(|source| source.ownership.outgoing.as_ref());
            // One of the batches after the last existing key carries the counts.
            let step = if outgoing.is_some_and(|o| o.percent == 99) {
                Count::CatchUp
            } else {
                Count::Batch
            };
            if is_mail && new.mail_to.contains(&incoming.from) {
                self.step(group, step, Some(incoming.from), SlotSet::default(), "");
            }
            if !old.incoming.iter().any(|known| known.slots == incoming.slots) {
                self.step(group, Count::Offer, Some(incoming.from), incoming.slots.clone(), "");
            }
        }
        for incoming in &old.incoming {
            let is_kept = new.incoming.iter().any(|known| known.slots == incoming.slots);
            if !is_kept && new.slots().intersection(&incoming.slots).is_empty() {
                self.step(group, Count::Discard, Some(incoming.from), incoming.slots.clone(), "");
            }
        }
    }
}
