//! Prints slot ownership and running handoffs.

use super::{Resharder, jobs};
use crate::slots::{Assignment, SlotSet};

impl Resharder<'_> {
    /// Prints the owner of every slot range, followed by the running handoffs.
    pub(in crate::cli::admin) fn list(&mut self) {
        println!("{:<12} {:>6} {:>6} {:>6}  state", "slots", "group", "epoch", "leader");
        for assignment in self.slot_table().assignments().iter() {
            let Assignment { slots, group, epoch, in_transit, .. } = assignment;
            let id = self.client.group(*group).ok();
            let leader = id.and_then(|id| self.client.leader(id));
            let state = match (id, leader) {
                (None, _) if self.client.unreachable().is_empty() => "no owner",
                (None, _) => "no reachable replica",
                (Some(_), None) => "no leader",
                (Some(_), Some(_)) if *in_transit => "in transit",
                (Some(_), Some(_)) => "served",
            };
            let slots = SlotSet::from(*slots).to_string();
            let leader = leader.map_or_else(|| "-".to_owned(), |node| node.to_string());
            println!("{slots:<12} {group:>6} {epoch:>6} {leader:>6}  {state}");
        }
        self.print_handoffs();
    }

    /// Prints one line for each running handoff. Groups without a leader are skipped.
    pub(in crate::cli::admin) fn print_handoffs(&mut self) {
        let mut lines = Vec::new();
        for group in self.client.groups() {
            let outgoing = self.client.try_ownership(group).and_then(|source| source.outgoing);
            lines.extend(outgoing.map(|outgoing| jobs::describe(group, &outgoing)));
        }
        if !lines.is_empty() {
            println!("\n{}", lines.join("\n"));
        }
    }
}
