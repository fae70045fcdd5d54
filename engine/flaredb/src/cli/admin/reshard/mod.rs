//! Commands that move slots between groups: split, merge, resize, move, cancel and assign.
//!
//! The groups run a handoff themselves, so the commands only check, start and observe. They keep no
//! state: a repeated command finds its job in the source group and waits for it.

mod client;
mod error;
mod home;
mod jobs;
mod plan;
mod report;
mod resize;
mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::{GroupId, NodeId};

use self::client::{Client, rejection};
pub(super) use self::error::ReshardError;
pub(super) use self::plan::parse_range;
use self::plan::{Job, JobState};
pub(super) use self::resize::parse_count;
use super::plan::Seen;
use super::remote::{Cluster, Me};
use crate::kv::handoff::Ownership;
use crate::slots::{SlotMap, SlotRange, SlotSet, SlotTable};

type ReshardResult = Result<(), ReshardError>;

/// Executes one resharding command.
pub(super) struct Resharder<'a> {
    client: Client<'a>,
    initial: SlotMap,
    cores: usize,
}

impl<'a> Resharder<'a> {
    /// Starts from `seen`, a recent result of [`Cluster::look`].
    pub(super) fn new(
        cluster: &'a mut Cluster,
        seen: BTreeMap<GroupId, Seen>,
        me: &Me,
        timeout: Duration,
    ) -> Self {
        let (initial, cores) = (SlotMap::new(me.groups as usize), me.cores as usize);
        Self { client: Client::new(cluster, seen, timeout), initial, cores }
    }

    /// Returns the latest slot ownership that any reachable node knows.
    pub(super) fn slot_table(&mut self) -> SlotTable {
        self.client.slot_table(self.initial)
    }

    /// Moves all slots of group `from` to group `into`, and destroys `from`.
    pub(super) fn merge(&mut self, from: u64, into: u64, dry_run: bool) -> ReshardResult {
        if from == into {
            return Err(ReshardError::SameGroup(from));
        }
        let to = self.client.group(into)?;
        let source = match self.client.group(from) {
            Ok(group) => self.client.ownership_if_exists(group)?,
            Err(_) if self.was_merged(from) => None,
            Err(error) => return Err(error.into()),
        };
        let Some(source) = source else {
            println!("nothing to do: group {from} has already been removed");
            return Ok(());
        };
        if self.holds_record(GroupId(source.group)) {
            return self.merge_home(source, to, dry_run);
        }
        let job = Job { from: GroupId(source.group), to, range: SlotRange::ALL, retire: true };
        self.check_jobs(to, &[(job, source)])?;
        if dry_run {
            return self.end_dry_run();
        }
        jobs::run(&mut self.client, &[job])?;
        jobs::destroy_retired(&mut self.client, job.from)?;
        println!("group {from} merged into group {into}");
        Ok(())
    }

    /// Whether a group that has no reachable replica was destroyed after giving away its slots.
    fn was_merged(&mut self, number: u64) -> bool {
        let next = self.client.next_id(number);
        next.number() == number
            && next.generation() > 0
            && self.slot_table().slots_of(GroupId(number)).is_empty()
    }

    /// Moves the slots of `range` from their owners to group `number`.
    pub(super) fn move_slots(
        &mut self,
        range: SlotRange,
        number: u64,
        dry_run: bool,
    ) -> ReshardResult {
        let to = self.client.group(number)?;
        let job =
            |source: &Ownership| Job { from: GroupId(source.group), to, range, retire: false };
        let sources = self.owners(range)?.into_iter().filter(|owner| owner.group != to.0);
        let planned: Vec<_> = sources.map(|source| (job(&source), source)).collect();
        let slots = SlotSet::from(range);
        if planned.is_empty() {
            println!("nothing to do: slots {slots} already belong to group {number}");
            return Ok(());
        }
        self.check_jobs(to, &planned)?;
        if dry_run {
            return self.end_dry_run();
        }
        let all: Vec<Job> = planned.iter().map(|(job, _)| *job).collect();
        jobs::run(&mut self.client, &all)?;
        println!("slots {slots} moved to group {number}");
        Ok(())
    }

    /// Returns the groups that own the slots of `range`. Waits for slots that are in transit.
    fn owners(&mut self, range: SlotRange) -> Result<Vec<Ownership>, ReshardError> {
        let poller = self.client.poller();
        loop {
            let mut owners = Vec::new();
            let mut unconfirmed = SlotSet::from(range);
            for (number, slots) in plan::owners_in(&self.slot_table().assignments(), range) {
                let group = self.client.group(number);
                let group = group.map_err(|_| ReshardError::NoOwner { slots, group: number })?;
                if let Some(owner) = self.client.ownership_if_exists(group)? {
                    unconfirmed = unconfirmed.difference(&owner.slots());
                    owners.push(owner);
                }
            }
            if unconfirmed.is_empty() {
                return Ok(owners);
            }
            if !poller.wait() {
                return Err(ReshardError::Unconfirmed(unconfirmed));
            }
            self.client.survey();
        }
    }

    /// Checks that all jobs can start and that group `to` has room for them, and prints the plan.
    fn check_jobs(&mut self, to: GroupId, planned: &[(Job, Ownership)]) -> ReshardResult {
        if self.client.ownership(to)?.retiring {
            return Err(ReshardError::Retiring(to.number()));
        }
        planned.iter().try_for_each(|(job, source)| job.check(source))?;
        let mut needed = 0;
        let mut lines = Vec::new();
        for (job, source) in planned {
            let (from, slots) = (job.from.number(), job.remaining(source));
            if let JobState::Running(outgoing) = job.state(source) {
                lines.push(jobs::describe(job.from, outgoing));
            } else if slots.is_empty() {
                lines.push(format!("group {from}: no slots to move"));
            } else {
                let bytes = self.bytes_in(source, &slots)?;
                needed += bytes;
                let to = to.number();
                lines.push(format!("group {from}: slots {slots} ({bytes} bytes) go to group {to}"));
            }
        }
        let reports = self.client.seen().get(&to).into_iter().flat_map(|seen| seen.reports.keys());
        let hosts: BTreeSet<NodeId> = reports.copied().collect();
        self.check_memory(hosts, needed)?;
        lines.iter().for_each(|line| println!("{line}"));
        Ok(())
    }

    /// Returns the bytes that `source` stores in `slots`. Avoids a scan if its total is exact.
    fn bytes_in(&mut self, source: &Ownership, slots: &SlotSet) -> Result<u64, ReshardError> {
        if source.slots() == *slots && !source.sweeping {
            return Ok(source.partitions.iter().map(|partition| partition.bytes).sum());
        }
        Ok(plan::bytes_in(&self.client.slot_bytes(GroupId(source.group))?, slots))
    }

    /// Checks that each reachable one of `nodes` can hold `needed` more bytes.
    fn check_memory(
        &mut self,
        nodes: impl IntoIterator<Item = NodeId>,
        needed: u64,
    ) -> ReshardResult {
        nodes.into_iter().try_for_each(|node| {
            self.client.memory(node).map_or(Ok(()), |memory| memory.check(node, needed))
        })
    }

    fn end_dry_run(&self) -> ReshardResult {
        println!("dry run: nothing was changed");
        Ok(())
    }

    /// Cancels the job of group `number`. Slots that it has already released stay moved.
    pub(super) fn cancel(&mut self, number: u64) -> ReshardResult {
        let group = self.client.group(number)?;
        let source = self.client.ownership(group)?;
        let Some(outgoing) = &source.outgoing else { return Err(ReshardError::NoHandoff(number)) };
        let (to, range) = (GroupId(outgoing.to), outgoing.range);
        let job = Job { from: group, to, range, retire: source.retiring };
        let poller = self.client.poller();
        let is_running = |source: &Ownership| matches!(job.state(source), JobState::Running(_));
        let can_cancel =
            |source: Ownership| is_running(&source) && !job.remaining(&source).is_empty();
        // After a failure, the ownership shows whether the request is still needed.
        while let Err(cause) = self.client.ask(&["CANCEL", &group.to_string()]) {
            if !self.client.ownership_if_exists(group)?.is_some_and(can_cancel) {
                break;
            }
            if !poller.wait() {
                return Err(self.client.no_reply(group, cause));
            }
        }
        let after = jobs::wait_for(&mut self.client, group, |source| !is_running(source))?;
        // A job that has finished may leave slots that arrived after its start.
        let cancelled = after.filter(|source| source.failure.is_some());
        let kept = cancelled.map(|source| job.remaining(&source)).unwrap_or_default();
        if kept.is_empty() {
            let reason = "the handoff has passed its commit point; to undo it, move the slots back";
            return Err(ReshardError::Rejected { group: number, reason: reason.into() });
        }
        if let Some(split) = plan::running_split(&source, self.initial.groups()) {
            self.clean_up_split(split);
        }
        println!("handoff cancelled: slots {kept} stay in group {number}");
        Ok(())
    }

    /// Gives slots that have lost their owner to group `number`, without any keys.
    pub(super) fn assign(&mut self, range: SlotRange, number: u64, yes: bool) -> ReshardResult {
        let to = self.client.group(number)?;
        if let Some(node) = self.client.unreachable().first() {
            return Err(ReshardError::OwnerUnknown(*node));
        }
        let slots = SlotSet::from(range);
        let owns_all = |owner: &Ownership| slots.difference(&owner.slots()).is_empty();
        if owns_all(&self.client.ownership(to)?) {
            println!("nothing to do: slots {slots} already belong to group {number}");
            return Ok(());
        }
        let epoch = (self.check_unowned(range)? + 1).to_string();
        if !yes {
            return Err(ReshardError::NeedsYes);
        }
        let (first, last) = (range.first.to_string(), range.last.to_string());
        let poller = self.client.poller();
        while let Err(cause) = self.client.ask(&["ADOPT", &to.to_string(), &first, &last, &epoch]) {
            if owns_all(&self.client.ownership(to)?) {
                break;
            }
            if let Some(reason) = rejection(&cause) {
                return Err(ReshardError::Rejected { group: number, reason });
            }
            if !poller.wait() {
                return Err(self.client.no_reply(to, cause));
            }
        }
        self.client.sync(to);
        println!("slots {slots} assigned to group {number}");
        Ok(())
    }

    /// Checks that no group owns or is receiving a slot of `range`. Returns the highest epoch in
    /// use, which a new owner must exceed.
    fn check_unowned(&mut self, range: SlotRange) -> Result<u32, ReshardError> {
        let mut epochs: Vec<u32> = Vec::new();
        let groups = self.client.groups();
        // Two passes, because slots may move to a group that the first pass has already read.
        for group in groups.iter().chain(&groups) {
            let Some(owner) = self.client.ownership_if_exists(*group)? else { continue };
            let claimed = owner.incoming.iter().fold(owner.slots(), |all, i| all.union(&i.slots));
            let slots = claimed.intersection(&range.into());
            if !slots.is_empty() {
                return Err(ReshardError::Owned { slots, group: group.number() });
            }
            epochs.extend(owner.partitions.iter().map(|partition| partition.epoch));
        }
        epochs.extend(self.slot_table().assignments().iter().map(|assignment| assignment.epoch));
        Ok(epochs.into_iter().max().unwrap_or(0))
    }
}
