//! The group table of `flaredb admin status`.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, NodeId};

use super::goals::chosen;
use super::plan::Seen;
use crate::slots::SlotTable;

/// Prints the leader, members and slots of each group.
pub(super) fn print_groups(seen: &BTreeMap<GroupId, Seen>, table: &SlotTable) {
    let print = |group: &str, [leader, term, commit]: [&str; 3], members: &str, slots: &str| {
        println!("{group:<10} {leader:>6} {term:>8} {commit:>10}  {members:<20}  {slots}");
    };
    let slots = |group| match table.slots_of(group) {
        slots if slots.is_empty() => "-".to_owned(),
        slots => slots.to_string(),
    };
    println!();
    print("group", ["leader", "term", "commit"], "members", "slots");
    for group in chosen(seen, None).unwrap_or_default() {
        let Some(seen) = seen.get(&group) else { continue };
        let Some((leader, report)) = seen.leader() else {
            let hosts: Vec<String> = seen.reports.keys().map(NodeId::to_string).collect();
            print(&name(group), ["-"; 3], &hosts.join(","), &slots(group));
            continue;
        };
        let conf = &report.conf;
        let voters: Vec<String> = conf.voters.iter().map(NodeId::to_string).collect();
        let learners: Vec<String> = conf.learners.iter().map(|id| format!("+{id}")).collect();
        let joint = if conf.is_joint() { " (joint)" } else { "" };
        let members = [voters, learners].concat().join(",") + joint;
        let state = [leader.to_string(), report.term.to_string(), report.commit.to_string()];
        print(&name(group), state.each_ref().map(String::as_str), &members, &slots(group));
    }
    for group in unseen(seen, table) {
        print(&name(group), ["-"; 3], "no reachable replica", &slots(group));
    }
}

/// Returns the groups that own slots and have no reachable replica.
pub(super) fn unseen(seen: &BTreeMap<GroupId, Seen>, table: &SlotTable) -> Vec<GroupId> {
    let hosted: BTreeSet<u64> = seen.keys().map(|group| group.number()).collect();
    let owners: BTreeSet<u64> = table.assignments().iter().map(|owner| owner.group).collect();
    owners.difference(&hosted).copied().map(GroupId).collect()
}

/// Formats a group as `ID`, or as `ID.GENERATION` after the first generation.
pub(super) fn name(group: GroupId) -> String {
    match group.generation() {
        0 => group.number().to_string(),
        life => format!("{}.{life}", group.number()),
    }
}
