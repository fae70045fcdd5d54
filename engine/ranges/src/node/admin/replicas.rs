//! The calls that concern the replicas and the database of single nodes.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use engine::internal::procedure::{Request, Transport as _};
use engine::{GroupId, GroupSpec, NodeId, RequestError};

use super::procedures::QUERY_WINDOW;
use super::{Admin, AdminError, Result, unavailable};
use crate::wire::{self, Query};

/// A follower that lags by more returns its space only with its automatic compactions.
const LAG_MAX: Duration = Duration::from_secs(1);
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Admin {
    /// Has every running node begin to return the disk space of deleted and overwritten rows. The
    /// default database then rewrites all its files once; `database_bytes` shows the progress.
    ///
    /// Without this call, it does so only where much of a file is garbage, or the disk is nearly
    /// full.
    pub fn reclaim_space(&self) -> Result {
        let view = self.client.view();
        view.groups().chunks(QUERY_WINDOW).for_each(|groups| self.await_followers(groups));
        for node in view.nodes().iter().map(|node| node.id) {
            self.retry(|| {
                let groups = view.groups();
                let mut held = groups.iter().filter(|it| it.replicas.contains(&node)).peekable();
                let has_begun = |group: GroupId| {
                    let reply = self.ask_replica(Request::read_on(
                        node,
                        group,
                        Query::ReclaimSpace.encode(),
                    ));
                    reply.is_ok_and(|reply| wire::decode(&reply) == Some(true))
                };
                let is_running = self.is_running(node);
                match !is_running || held.peek().is_none() || held.any(|it| has_begun(it.id)) {
                    true => Ok(()),
                    false => Err(unavailable(format!("node {node} does not reply"))),
                }
            })?;
        }
        Ok(())
    }

    /// Gives the voters of each group some time to apply the deletions that any of them has
    /// applied.
    fn await_followers(&self, groups: &[GroupSpec]) {
        let voters = groups.iter().flat_map(|it| it.replicas.iter().map(|node| (it.id, *node)));
        let mut applied = self.applied_indexes(voters.filter(|(_, node)| self.is_running(*node)));
        let mut targets = BTreeMap::new();
        for ((group, _), index) in &applied {
            let target = targets.entry(*group).or_insert(*index);
            *target = (*index).max(*target);
        }
        let deadline = Instant::now() + LAG_MAX;
        loop {
            applied.retain(|(group, _), index| *index < targets[group]);
            if applied.is_empty() || Instant::now() >= deadline {
                return;
            }
            thread::sleep(LAG_POLL_INTERVAL);
            applied = self.applied_indexes(applied.into_keys());
        }
    }

    /// Asks these replicas at once. The result lacks those that do not reply.
    fn applied_indexes(
        &self,
        replicas: impl Iterator<Item = (GroupId, NodeId)>,
    ) -> BTreeMap<(GroupId, NodeId), u64> {
        let ask = |(group, node)| {
            ((group, node), self.client.ask(Request::read_on(node, group, Query::Applied.encode())))
        };
        let (asked, deadline) =
            (Vec::from_iter(replicas.map(ask)), Instant::now() + self.reply_timeout());
        let indexes = asked.into_iter().filter_map(|(replica, pending)| {
            let reply =
                self.await_reply(pending, deadline.saturating_duration_since(Instant::now()));
            Some((replica, wire::decode(&reply.ok()?)?))
        });
        indexes.collect()
    }

    pub(super) fn is_running(&self, node: NodeId) -> bool {
        let view = self.client.view();
        node == view.node() || view.is_connected(node)
    }

    /// Replaces one node's replica of a range with a copy of another replica, and saves nothing of
    /// it. `range` is a [`RangeStatus::group`](crate::RangeStatus::group). Returns once the rebuild
    /// has begun.
    ///
    /// Nodes do this by themselves for a replica that is corrupt or differs from a majority. Call
    /// it if the replicas have diverged without a majority. The node needs
    /// [`auto_repair`](crate::Config::auto_repair), and the range's other voters must be a quorum.
    pub fn rebuild_replica(&self, range: u64, node: u64) -> Result {
        tracing::warn!("running rebuild_replica({range}, {node})");
        let refusal = |cause: &str| {
            AdminError::Refused(format!("cannot rebuild range {range} on node {node}: {cause}"))
        };
        if !self.is_running(NodeId(node)) {
            return Err(refusal("the node is down, or is no member"));
        }
        self.retry(|| {
            let request = Request::rebuild(
                NodeId(node),
                GroupId(range),
                "an operator has asked for its rebuild",
            );
            let cause = match self.ask_replica(request) {
                Ok(_) => return Ok(()),
                Err(RequestError::UnknownGroup(_)) => "the node has no such replica",
                Err(RequestError::Refused(_)) => "the node runs without `auto_repair`",
                Err(RequestError::NoLeader) => "the other voters are no quorum",
                Err(error) => return Err(unavailable(format!("node {node}: {error}"))),
            };
            Err(refusal(cause))
        })
    }

    fn ask_replica(&self, request: Request) -> engine::Outcome {
        self.await_reply(self.client.ask(request), self.reply_timeout())
    }

    pub(super) fn await_reply(
        &self,
        pending: engine::Pending,
        timeout: Duration,
    ) -> engine::Outcome {
        let outcome = self.client.wait(pending, timeout);
        futures_lite::future::block_on(outcome).unwrap_or(Err(RequestError::Stopped))
    }
}
