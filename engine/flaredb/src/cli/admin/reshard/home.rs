//! The group that holds the autopilot's record, when group 1 is merged into another group.

use engine::GroupId;

use super::plan::Job;
use super::{ReshardResult, Resharder, jobs};
use crate::cli::admin::goals::GoalError;
use crate::kv::handoff::Ownership;
use crate::register::{FIRST_HOME, HeartbeatReply, SECOND_HOME, may_be_home, second_home_voters};
use crate::slots::SlotRange;

impl Resharder<'_> {
    /// Whether group 1 has been destroyed, and [`SECOND_HOME`] does not work yet.
    pub(in crate::cli::admin) fn lacks_home(&mut self) -> bool {
        let is_destroyed = self.client.group(FIRST_HOME.number()).is_err()
            && self.client.next_id(FIRST_HOME.number()).generation() > 0;
        let second = self.client.group(SECOND_HOME.number()).ok();
        let mut reports = second.iter().flat_map(|id| self.client.seen()[id].reports.values());
        is_destroyed && reports.all(|report| report.last.0 == 0)
    }

    /// Creates [`SECOND_HOME`], or finishes an earlier attempt.
    pub(in crate::cli::admin) fn create_home(&mut self) -> ReshardResult {
        let home = self.client.next_id(SECOND_HOME.number());
        let begun = self.client.seen().get(&home).and_then(|seen| seen.reports.values().next());
        let voters = match begun {
            Some(report) => report.conf.voters.iter().copied().collect(),
            None => {
                let first = self.client.groups().first().copied();
                let voters = self.wait_for_voters(first.ok_or(GoalError::NoGroup(FIRST_HOME))?)?;
                second_home_voters(
                    voters,
                    [self.client.reachable(), self.client.unreachable()].concat(),
                )
            }
        };
        println!("group {}: will hold the autopilot's record, and no slots", home.number());
        self.create_group(home, &voters)
    }

    /// Whether `group` holds the autopilot's record. Such a group refuses to retire.
    pub(super) fn holds_record(&mut self, group: GroupId) -> bool {
        let mut read = || {
            let reply = self.client.ask(&["AUTOPILOT", "GET"]).ok()?;
            serde_json::from_str::<HeartbeatReply>(&reply).ok()
        };
        may_be_home(group) && read().is_some_and(|reply| reply.register.is_set())
    }

    /// Merges the slots of the record's group into group `to`, and keeps the empty group.
    pub(super) fn merge_home(
        &mut self,
        source: Ownership,
        to: GroupId,
        dry_run: bool,
    ) -> ReshardResult {
        let job = Job { from: GroupId(source.group), to, range: SlotRange::ALL, retire: false };
        self.check_jobs(to, &[(job, source)])?;
        let (from, into) = (job.from.number(), to.number());
        println!("group {from}: stays without slots, because it holds the autopilot's record");
        if dry_run {
            return self.end_dry_run();
        }
        jobs::run(&mut self.client, &[job])?;
        println!("group {from} merged into group {into}");
        Ok(())
    }
}
