//! `group split`: creates an empty group and hands the upper part of a group's slots to it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use engine::{GroupId, NodeId};

use super::error::ReshardError;
use super::plan::{self, Job};
use super::{ReshardResult, Resharder, jobs};
use crate::cli::admin::goals::{GoalError, voters};
use crate::kv::handoff::Ownership;
use crate::register::may_be_home;
use crate::slots::{SlotRange, SlotSet};

/// Time that a new group gets to elect a leader before it is asked to campaign again.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(500);

impl Resharder<'_> {
    /// Moves the slots of group `number` from `slot` upwards to a new group.
    pub(in crate::cli::admin) fn split(
        &mut self,
        number: u64,
        slot: Option<u16>,
        dry_run: bool,
    ) -> ReshardResult {
        let from = self.client.group(number)?;
        let source = self.client.ownership(from)?;
        if let Some((job, slots)) = self.split_in_progress(&source, slot)? {
            println!("group {number}: already splitting into group {}", job.to.number());
            return if dry_run { self.end_dry_run() } else { self.run_split(job, &slots) };
        }
        if let Some((slots, to)) = slot.and_then(|slot| self.finished_split(&source, slot)) {
            println!("nothing to do: the split has already finished");
            print_split(number, &slots, to);
            return Ok(());
        }
        if let Some(other) = &source.outgoing {
            return Err(ReshardError::Sending { group: number, to: GroupId(other.to).number() });
        }
        let owned = source.slots();
        plan::check_split(number, &owned, slot)?;
        let sizes = self.client.slot_bytes(from)?;
        let too_few = ReshardError::TooFewSlots { group: number, slots: owned.len() };
        let slot = slot.or_else(|| plan::split_point(&owned, &sizes)).ok_or(too_few)?;
        let range = plan::split_range(slot);
        let slots = owned.intersection(&range.into());
        let bytes = plan::bytes_in(&sizes, &slots);
        let voters = self.wait_for_voters(from)?;
        self.check_memory(voters.iter().copied(), bytes)?;
        let to = match self.abandoned_group(from, &voters) {
            Some(group) => group,
            None => self.new_group_id()?,
        };
        let nodes: Vec<String> = voters.iter().map(NodeId::to_string).collect();
        println!(
            "group {number}: slots {slots} ({bytes} of {} bytes) go to new group {} on nodes {}",
            plan::bytes_in(&sizes, &owned),
            to.number(),
            nodes.join(",")
        );
        if dry_run {
            return self.end_dry_run();
        }
        self.create_group(to, &voters)?;
        self.run_split(Job { from, to, range, retire: false }, &slots)
    }

    fn run_split(&mut self, job: Job, slots: &SlotSet) -> ReshardResult {
        let result = jobs::run(&mut self.client, &[job]);
        match &result {
            Ok(()) => print_split(job.from.number(), slots, job.to.number()),
            // The job may still be running.
            Err(ReshardError::Stalled { .. } | ReshardError::NoReply { .. }) => {}
            Err(_) => self.clean_up_split(job),
        }
        result
    }

    /// Removes the empty target of a split. If that fails, the next split reuses the group.
    pub(super) fn clean_up_split(&mut self, job: Job) {
        if let Err(error) = jobs::remove_empty_target(&mut self.client, job) {
            eprintln!("flaredb: failed to remove empty group {}: {error}", job.to.number());
        }
    }

    /// Returns the running split of `source` and its slots, if it matches the requested `slot`.
    fn split_in_progress(
        &mut self,
        source: &Ownership,
        slot: Option<u16>,
    ) -> Result<Option<(Job, SlotSet)>, ReshardError> {
        let job = plan::running_split(source, self.initial.groups());
        let Some(job) = job.filter(|job| slot.is_none_or(|slot| slot == job.range.first)) else {
            return Ok(None);
        };
        let mut slots = self.client.ownership(job.to)?.slots();
        if !slots.difference(&job.range.into()).is_empty() {
            // The target had slots before, so this is a move.
            return Ok(None);
        }
        if let Some(outgoing) = &source.outgoing {
            slots = slots.union(&outgoing.slots);
        }
        Ok(Some((job, slots.union(&job.remaining(source)))))
    }

    /// Returns the moved slots and their group if `source` has already been split at `slot`.
    fn finished_split(&mut self, source: &Ownership, slot: u16) -> Option<(SlotSet, u64)> {
        let last = source.slots().ranges().last()?.last;
        if slot.checked_sub(1) != Some(last) {
            return None;
        }
        let table = self.client.slot_table(self.initial);
        let owner = table.group_of(slot);
        let slots = table.slots_of(owner);
        let is_new = owner.number() > self.initial.groups() as u64;
        (is_new && slots.ranges().first()?.first == slot).then_some((slots, owner.number()))
    }

    /// Returns the voters of `group` once all nodes needed to create a group on them are reachable.
    /// A voter that missed the creation would stay without a replica.
    pub(super) fn wait_for_voters(
        &mut self,
        group: GroupId,
    ) -> Result<BTreeSet<NodeId>, ReshardError> {
        let poller = self.client.poller();
        let mut announced = None;
        loop {
            let (seen, unreachable) = (self.client.seen(), self.client.unreachable());
            let error = match voters(seen, group) {
                Ok(voters) => match plan::missing_node(seen, &voters, &unreachable) {
                    None => return Ok(voters),
                    Some(node) => {
                        if announced.replace(node) != Some(node) {
                            println!("waiting for node {node}, which is unreachable");
                        }
                        ReshardError::NodeDown(node)
                    }
                },
                Err(error) => error.into(),
            };
            if !poller.wait() {
                return Err(error);
            }
            self.client.survey();
        }
    }

    /// Returns an empty group with these voters that an interrupted split has left behind.
    pub(super) fn abandoned_group(
        &mut self,
        from: GroupId,
        voters: &BTreeSet<NodeId>,
    ) -> Option<GroupId> {
        let table = self.client.slot_table(self.initial);
        let initial = self.initial.groups() as u64;
        self.client.groups().into_iter().find(|group| {
            let seen = &self.client.seen()[group];
            let reports = || seen.reports.values();
            let is_candidate = group.number() > initial
                && *group != from
                && !may_be_home(*group)
                && table.slots_of(*group).is_empty()
                && reports().all(|report| report.conf.voters.iter().eq(voters));
            if !is_candidate {
                return false;
            }
            // A group that was created on too few nodes has never had a leader.
            reports().all(|report| report.last.0 == 0)
                || self.client.try_ownership(*group).is_some_and(|target| {
                    target.slots().is_empty() && target.is_idle() && !target.retiring
                })
        })
    }

    pub(super) fn new_group_id(&mut self) -> Result<GroupId, ReshardError> {
        let table = self.client.slot_table(self.initial);
        // The table also names destroyed groups whose slots have no new owner yet.
        let mut used: BTreeSet<u64> =
            plan::owners_in(&table.assignments(), SlotRange::ALL).into_keys().collect();
        used.extend(self.client.groups().iter().map(|group| group.number()));
        loop {
            let number = plan::new_number(self.initial.groups(), self.cores, &used);
            let group = self.client.next_id(number.ok_or(ReshardError::NoNumber)?);
            if group.next_generation().is_some() && !may_be_home(group) {
                return Ok(group);
            }
            used.insert(group.number());
        }
    }

    /// Creates the missing replicas of `group` and waits until it has a leader.
    pub(super) fn create_group(
        &mut self,
        group: GroupId,
        voters: &BTreeSet<NodeId>,
    ) -> ReshardResult {
        let id = group.to_string();
        let nodes: Vec<String> = voters.iter().map(NodeId::to_string).collect();
        let mut words = vec!["CREATE", &id];
        words.extend(nodes.iter().map(String::as_str));
        let existing = self.client.seen().get(&group).cloned().unwrap_or_default();
        let poller = self.client.poller();
        for node in voters.iter().filter(|node| !existing.reports.contains_key(node)) {
            while let Err(cause) = self.client.ask_node(*node, &words) {
                if !poller.wait() {
                    return Err(self.client.no_reply(group, cause));
                }
            }
        }
        let preferred = plan::first_leader(self.client.seen(), group, voters, self.cores);
        let mut candidates = preferred.iter().chain(voters.iter().cycle());
        let mut next_campaign = Instant::now();
        loop {
            self.client.survey();
            if let Some(leader) = self.client.leader(group) {
                println!("group {}: created; node {leader} is the leader", group.number());
                return Ok(());
            }
            if Instant::now() >= next_campaign {
                next_campaign = Instant::now() + CAMPAIGN_INTERVAL;
                // If this fails, the next voter is asked.
                let _ = candidates.next().map(|at| self.client.ask_node(*at, &["CAMPAIGN", &id]));
            }
            if !poller.wait() {
                return Err(GoalError::NoLeader(GroupId(group.number())).into());
            }
        }
    }
}

fn print_split(from: u64, slots: &SlotSet, to: u64) {
    println!("group {from} split: slots {slots} moved to group {to}");
}
