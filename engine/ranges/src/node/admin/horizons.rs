//! Repairs the horizons and the log's time of ranges, after wrong clocks have raised them.

use engine::internal::procedure::{Request, Transport as _};
use engine::{GroupId, Op};

use super::{Admin, Result, group_name, unavailable};
use crate::bounds::HOME;
use crate::limits::CLOCK_SKEW_MS_MAX;
use crate::router::hosted_group;
use crate::wire::{self, Entry, Horizons, Query, ResetHorizons};

/// Right clocks never put the log's time this far ahead.
const TIME_AHEAD_MS_MAX: u64 = 2000;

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
        self.repair_ranges(Self::repair_horizons)
    }

    /// Sets the [log's time](crate::Rows::now) back to that of the clocks, after clocks that were
    /// ahead have moved it. New timers then fire on time again. Returns the number of ranges that
    /// needed it. All nodes must be running.
    ///
    /// Call it once the clocks have been right for a minute, and for longer than the timeout of any
    /// request. The time of the keys falls. Stored timers keep their times, so one that was set
    /// from the wrong time stays late until the service sets it again.
    pub fn repair_time(&self) -> Result<usize> {
        tracing::warn!("running repair_time()");
        self.repair_ranges(Self::repair_log_time)
    }

    /// Returns the number of ranges for which `repair` has returned true.
    fn repair_ranges(&self, repair: fn(&Self, GroupId) -> Result<bool>) -> Result<usize> {
        let mut repaired = 0;
        // A merge would carry a wrong time into a range that has been repaired.
        self.changing(|| {
            for group in self.client.view().groups().iter().map(|group| group.id) {
                if group.number() != HOME.number() {
                    repaired += usize::from(repair(self, group)?);
                }
            }
            Ok(())
        })?;
        Ok(repaired)
    }

    /// Returns whether the range needed a repair.
    fn repair_horizons(&self, group: GroupId) -> Result<bool> {
        let (view, agreement) = (self.client.view(), self.registry.agreement());
        let mut was_ahead = false;
        self.retry(|| {
            if view.with_group(group, |it| it.id) != Some(group) {
                return Ok(was_ahead);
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

    /// Returns whether the range needed a repair.
    fn repair_log_time(&self, group: GroupId) -> Result<bool> {
        let (view, mut was_ahead) = (self.client.view(), false);
        self.retry(|| {
            if view.with_group(group, |it| it.id) != Some(group) {
                return Ok(was_ahead);
            }
            let reply = self.request(group, Op::Read(Query::Time.encode()))?;
            let seen_ms: u64 = wire::decode(&reply).ok_or_else(|| {
                unavailable(format!("the leader of {} has yet to be upgraded", group_name(group)))
            })?;
            let now_ms = view.uptime().as_millis() as u64;
            let time_ms = self.registry.log_time(now_ms, self.registry.unix_ms());
            let time_ms = time_ms.ok_or_else(|| unavailable("the nodes' clocks disagree"))?;
            if seen_ms <= time_ms + TIME_AHEAD_MS_MAX {
                return Ok(was_ahead);
            }
            self.require_time_reset_format(group)?;
            was_ahead = true;
            self.request(group, Op::Write(Entry::ResetTime { seen_ms, time_ms }.encode()))?;
            Err(unavailable(format!("the time of {} is still ahead", group_name(group))))
        })
    }

    /// Fails unless each node that has a replica can apply [`Entry::ResetTime`].
    fn require_time_reset_format(&self, group: GroupId) -> Result {
        let view = self.client.view();
        for node in view.nodes().iter().map(|node| node.id) {
            // A node that votes nowhere may have a learner.
            let hosted = hosted_group(view, node, group);
            let pending = self.client.ask(Request::read_on(
                node,
                hosted.unwrap_or(group),
                Query::Time.encode(),
            ));
            let reply = self.await_reply(pending, self.reply_timeout());
            if hosted.is_none() && matches!(reply, Err(engine::RequestError::UnknownGroup(_))) {
                continue;
            }
            if reply.ok().and_then(|reply| wire::decode::<u64>(&reply)).is_none() {
                return Err(unavailable(format!("node {node} is down or has yet to be upgraded")));
            }
        }
        Ok(())
    }
}
