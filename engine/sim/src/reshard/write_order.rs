//! Checks that a group completes the writes of a connection in the order of their submission.
//!
//! Clients rarely see a write overtake one that waits for a lock, because their reads wait too.

use std::collections::BTreeMap;

use engine::{GroupId, Ticket};

use crate::oracle::CheckResult;

/// The writes of one connection that are not forwarded.
#[derive(Default)]
pub(super) struct WriteOrder {
    /// The group and sequence number of each ticket.
    in_flight: BTreeMap<u64, (GroupId, u64)>,
    submitted: u64,
    /// The sequence number of the last completed write of each group.
    completed: BTreeMap<GroupId, u64>,
}

impl WriteOrder {
    pub(super) fn submitted(&mut self, group: GroupId, ticket: Ticket) {
        if ticket != Ticket::NOBODY {
            self.submitted += 1;
            self.in_flight.insert(ticket.0, (group, self.submitted));
        }
    }

    pub(super) fn answered(&mut self, ticket: Ticket, is_applied: bool) -> CheckResult {
        let Some((group, number)) = self.in_flight.remove(&ticket.0).filter(|_| is_applied) else {
            return Ok(());
        };
        if self.completed.insert(group, number) > Some(number) {
            return Err(format!(
                "Pipeline Order: a later write overtook {ticket:?} in group {group}"
            ));
        }
        Ok(())
    }
}
