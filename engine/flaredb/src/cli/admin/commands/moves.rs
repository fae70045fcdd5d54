//! The part of the subcommands that adds, removes and moves replicas.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::placement::{self, Executor, Unfinished};
use engine::{GroupId, NodeId};

use super::{AdminResult, AdminSession, POLL_INTERVAL};
use crate::cli::admin::goals::{GoalError, Goals, changed, chosen, drained};
use crate::cli::admin::plan::Seen;
use crate::cli::admin::run::{Printing, RunError};

impl AdminSession {
    /// Gives the groups that `word` names a voter on `added`, and no replica on `removed`.
    pub(super) fn change_replicas(
        &mut self,
        word: &str,
        added: Option<NodeId>,
        removed: Option<NodeId>,
    ) -> AdminResult {
        let (seen, groups) = self.named(word)?;
        let goals = changed(&seen, &groups, added, removed)?;
        let executor = &mut Printing::new(&mut self.cluster);
        let result = placement::reach_from(executor, &seen, goals, self.timeout);
        self.report(result)
    }

    /// Fails if [`Self::leave`] could not place every replica.
    pub(super) fn check_drain(
        &mut self,
        node: NodeId,
        replacement: Option<NodeId>,
        shrink: bool,
    ) -> AdminResult {
        let executor = &mut Printing::new(&mut self.cluster);
        Ok(plan_drain(executor, node, replacement, shrink, self.timeout).map(drop)?)
    }

    /// Moves a node's replicas away, and reports if it may hold others that cannot be moved.
    pub(super) fn leave(
        &mut self,
        node: NodeId,
        replacement: Option<NodeId>,
        shrink: bool,
    ) -> AdminResult {
        let (executor, timeout) = (&mut Printing::new(&mut self.cluster), self.timeout);
        let result = placement::drain(executor, timeout, |executor| {
            plan_drain(executor, node, replacement, shrink, timeout)
        })?;
        self.report(result)?;
        let seen = self.cluster.look();
        self.check_last(&seen, node)
    }

    fn report(&self, result: Result<usize, Unfinished>) -> AdminResult {
        let done = result.map_err(|unfinished| RunError::of(unfinished, self.timeout))?;
        println!("done: {done} groups have the requested placement");
        Ok(())
    }
}

/// Returns an observation, and the new placement of a node's replicas. Waits for elections.
fn plan_drain(
    executor: &mut impl Executor,
    node: NodeId,
    replacement: Option<NodeId>,
    shrink: bool,
    timeout: Duration,
) -> Result<(BTreeMap<GroupId, Seen>, Goals), GoalError> {
    let until = Instant::now() + timeout;
    loop {
        let seen = executor.observe();
        let up = seen.values().flat_map(|seen| seen.reachable.difference(&seen.draining));
        let candidates = up.copied().filter(|other| *other != node).collect();
        match drained(&seen, &chosen(&seen, None)?, node, replacement, &candidates, shrink) {
            Err(GoalError::NoLeader(_)) if Instant::now() < until => {
                std::thread::sleep(POLL_INTERVAL);
            }
            goals => return Ok((seen, goals?)),
        }
    }
}
