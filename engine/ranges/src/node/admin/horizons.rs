//! Repairs ranges that a wrong clock has made refuse all new request IDs.

use engine::{GroupId, Op};

use super::{Admin, Result, group_name, unavailable};
use crate::bounds::HOME;
use crate::limits::CLOCK_SKEW_MS_MAX;
use crate::wire::{self, Entry, Horizons, Query, RESET_FORMAT, ResetHorizons};

impl Admin {
    /// Makes all ranges accept new [request IDs](crate::RequestId) again, after clocks that were
    /// ahead have made those fail with [`Expired`](crate::Failure::Expired). Returns the number of
    /// ranges that needed it. IDs from before the call stay expired there.
    ///
    /// Call it once the clocks have been right for a minute, and for longer than the timeout of any
    /// request. An ID that a wrong clock has created must not be sent again: once its time has
    /// come, it counts as new.
    pub fn repair_request_ids(&self) -> Result<usize> {
        tracing::warn!("running repair_request_ids()");
        let mut repaired = 0;
        // A merge would carry a horizon into a range that has been repaired.
        self.changing(|| {
            for group in self.client.view().groups().iter().map(|group| group.id) {
                if group.number() != HOME.number() {
                    repaired += usize::from(self.repair_range(group)?);
                }
            }
            Ok(())
        })?;
        Ok(repaired)
    }

    /// Returns whether the range needed a repair.
    fn repair_range(&self, group: GroupId) -> Result<bool> {
        let (view, agreement) = (self.client.view(), self.registry.agreement());
        let mut was_ahead = false;
        self.retry(|| {
            if view.with_group(group, |it| it.id) != Some(group) {
                return Ok(was_ahead);
            }
            if agreement.entry_format() < RESET_FORMAT {
                return Err(unavailable("a node is down or has yet to be upgraded from 0.1.3"));
            }
            let reply = self.request(group, Op::Read(Query::Horizons.encode()))?;
            let seen: Horizons = wire::decode(&reply)
                .ok_or_else(|| unavailable(format!("{} sent no horizons", group_name(group))))?;
            let unix_ms = agreement.time(view.uptime().as_millis() as u64, self.registry.unix_ms());
            let unix_ms = unix_ms.ok_or_else(|| unavailable("the nodes' clocks disagree"))?;
            if seen.callers_ms.max(seen.attempts_ms) <= unix_ms + CLOCK_SKEW_MS_MAX {
                return Ok(was_ahead);
            }
            was_ahead = true;
            self.request(
                group,
                Op::Write(Entry::ResetHorizons(ResetHorizons { seen, unix_ms }).encode()),
            )?;
            Err(unavailable(format!("{} still refuses new request IDs", group_name(group))))
        })
    }
}
