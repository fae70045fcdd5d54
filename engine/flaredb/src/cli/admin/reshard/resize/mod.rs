//! `group resize`: divides the slots evenly among a given number of groups.

mod layout;

use engine::{GroupId, NodeId};

use self::layout::{Nodes, Owner, Share};
use super::plan::Job;
use super::{ReshardError, ReshardResult, Resharder, jobs};
use crate::autopilot::Usage;
use crate::cli::admin::goals::voters;
use crate::slots::{SLOTS, SlotRange, SlotSet};

/// Parses a number of groups.
pub(in crate::cli::admin) fn parse_count(text: &str) -> Result<u16, String> {
    text.parse().ok().filter(|count| (1..=SLOTS).contains(count)).ok_or_else(|| {
        format!("expected a number of groups from 1 to {SLOTS}, which is the number of slots")
    })
}

impl Resharder<'_> {
    /// Merges, creates and moves until `count` groups own one equal slot range each.
    pub(in crate::cli::admin) fn resize(&mut self, count: u16, dry_run: bool) -> ReshardResult {
        if !dry_run {
            self.finish_handoffs()?;
        }
        let owners = self.owners_with_voters()?;
        let shares = layout::plan(&owners, count, self.cores, &self.nodes());
        let is_filled = |share: &Share| {
            let owner = owners.iter().find(|owner| Some(owner.id) == share.group);
            owner
                .is_some_and(|owner| SlotSet::from(share.range).difference(&owner.slots).is_empty())
        };
        if shares.iter().all(is_filled) {
            println!("nothing to do: the slots are already divided evenly among {count} group(s)");
            return Ok(());
        }
        println!("resizing from {} to {count} group(s)", owners.len());
        shares.iter().for_each(print_share);
        if dry_run {
            return self.end_dry_run();
        }
        shares.iter().filter(|share| !is_filled(share)).try_for_each(|share| self.fill(share))?;
        println!("done: the slots are divided evenly among {count} group(s)");
        Ok(())
    }

    /// Waits for the running handoffs, such as those of an interrupted resize.
    fn finish_handoffs(&mut self) -> ReshardResult {
        for from in self.client.groups() {
            // A group that was created on too few nodes has never had a leader, and cannot reply.
            let reports = self.client.seen().get(&from).map(|seen| seen.reports.values());
            if reports.into_iter().flatten().all(|report| report.last.0 == 0) {
                continue;
            }
            let Some(source) = self.client.ownership_if_exists(from)? else { continue };
            if let Some(outgoing) = &source.outgoing {
                let (to, range) = (GroupId(outgoing.to), outgoing.range);
                jobs::run(&mut self.client, &[Job { from, to, range, retire: source.retiring }])?;
            }
            if source.retiring {
                jobs::destroy_retired(&mut self.client, from)?;
            }
        }
        Ok(())
    }

    /// Returns the groups that own slots. Waits for elections.
    fn owners_with_voters(&mut self) -> Result<Vec<Owner>, ReshardError> {
        let mut owners = Vec::new();
        for ownership in self.owners(SlotRange::ALL)? {
            let (id, poller) = (GroupId(ownership.group), self.client.poller());
            while self.client.leader(id).is_none() && poller.wait() {
                self.client.survey();
            }
            owners.push(Owner {
                id,
                slots: ownership.slots(),
                voters: voters(self.client.seen(), id)?,
            });
        }
        Ok(owners)
    }

    fn nodes(&mut self) -> Nodes {
        let mut nodes = Nodes::default();
        for node in self.client.reachable() {
            // A version without the autopilot has no zones.
            let usage = self.client.ask_node(node, &["AUTOPILOT", "USAGE"]).unwrap_or_default();
            if let Ok(Usage { zone: Some(zone), .. }) = serde_json::from_str(&usage) {
                nodes.zones.insert(node, zone);
            }
            if !self.client.seen().values().any(|seen| seen.draining.contains(&node)) {
                nodes.available.insert(node);
            }
        }
        nodes
    }

    /// Moves all slots of a share to its group.
    fn fill(&mut self, share: &Share) -> ReshardResult {
        self.client.survey();
        let to = share.group.map_or_else(|| self.create_for(share), Ok)?;
        // One at a time, because a source keeps its copy of the keys until its handoff ends.
        for from in &share.merged {
            self.merge(from.number(), to.number(), false)?;
        }
        if SlotSet::from(share.range).difference(&self.client.ownership(to)?.slots()).is_empty() {
            return Ok(());
        }
        self.move_slots(share.range, to.number(), false)
    }

    /// Creates the group of a share, or reuses the one that an interrupted resize has created.
    fn create_for(&mut self, share: &Share) -> Result<GroupId, ReshardError> {
        let source = self.slot_table().group_of(share.range.first);
        let source = self.client.group(source.number())?;
        self.wait_for_voters(source)?;
        let group = self.abandoned_group(source, &share.voters);
        let group = group.map_or_else(|| self.new_group_id(), Ok)?;
        self.create_group(group, &share.voters)?;
        Ok(group)
    }
}

fn print_share(share: &Share) {
    let group = share.group.map_or("a new group".into(), |id| format!("group {}", id.number()));
    let nodes = Vec::from_iter(share.voters.iter().map(NodeId::to_string)).join(",");
    let merged = Vec::from_iter(share.merged.iter().map(|id| id.number().to_string())).join(",");
    let merges = if merged.is_empty() { "" } else { "; absorbs group(s) " };
    println!("slots {}: {group} on nodes {nodes}{merges}{merged}", SlotSet::from(share.range));
}
