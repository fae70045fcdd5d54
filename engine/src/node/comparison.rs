//! Compares the states of a group's replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use raft_core::{GroupId, Index, NodeId};

use super::client::Client;
use crate::api::cut::{CutRequest, address_on, is_address};
use crate::api::digest::{DigestReply, ReplicaDigests};
use crate::api::report::GroupReport;
use crate::api::request::RequestError;
use crate::placement::POLL_INTERVAL;

/// Collects the digests of all members at one index, for at most `timeout`. `status` returns the
/// report of the group's leader.
pub(super) fn compare<E>(
    client: &Client,
    timeout: Duration,
    status: impl Fn() -> Result<GroupReport, E>,
) -> Result<ReplicaDigests, E> {
    // The distance of the index from the end of the log. It must grow with the write rate.
    let (mut margin, started) = (0, Instant::now());
    loop {
        let report = status()?;
        let mut round = Round::new(&report, Index(report.last.0 + margin));
        let mut last = report.last;
        margin = loop {
            let polled = round.poll(client);
            if round.waiting.is_empty() || started.elapsed() >= timeout {
                return Ok(round.finish());
            }
            if let ControlFlow::Break(applied) = polled {
                break 2 * (applied.0 - report.last.0);
            }
            std::thread::sleep(POLL_INTERVAL);
            let before = std::mem::replace(&mut last, status()?.last);
            if last == before && last < round.result.index {
                // The writes have stopped short of the index.
                break 0;
            }
        };
    }
}

/// One attempt, at one index.
struct Round {
    group: GroupId,
    waiting: BTreeSet<NodeId>,
    result: ReplicaDigests,
}

impl Round {
    fn new(GroupReport { group, conf, .. }: &GroupReport, index: Index) -> Self {
        let members = conf.voters.iter().chain(&conf.voters_outgoing).chain(&conf.learners);
        let result = ReplicaDigests { index, digests: BTreeMap::new(), unchecked: BTreeMap::new() };
        Self { group: *group, waiting: members.copied().collect(), result }
    }

    /// Asks the members that have no result yet. Breaks with the index of one that is too far.
    fn poll(&mut self, client: &Client) -> ControlFlow<Index> {
        let (group, index) = (self.group, self.result.index);
        let ask = |&node: &NodeId| {
            let request = CutRequest::Digest { group, index }.encode(node);
            (node, client.read(address_on(node, group, client.view()), request))
        };
        for (node, pending) in Vec::from_iter(self.waiting.iter().map(ask)) {
            let result = match pending.wait().map(|reply| DigestReply::decode(&reply)) {
                Ok(Some(DigestReply::Done(digest))) => digest.ok_or("it has no digest".to_owned()),
                Ok(Some(DigestReply::Passed(applied))) => return ControlFlow::Break(applied),
                Ok(Some(DigestReply::Pending)) => continue,
                Ok(None) => Err("malformed reply".to_owned()),
                // A slow digest delays the reply.
                Err(RequestError::Uncertain { .. } | RequestError::Busy { .. }) => continue,
                Err(RequestError::Stopped) => Err("it is stopped or unreachable".to_owned()),
                Err(RequestError::UnknownGroup(address)) if is_address(address) => {
                    Err("its shard has failed".to_owned())
                }
                Err(error) => Err(error.to_string()),
            };
            self.waiting.remove(&node);
            match result {
                Ok(digest) => drop(self.result.digests.insert(node, digest)),
                Err(cause) => drop(self.result.unchecked.insert(node, cause)),
            }
        }
        ControlFlow::Continue(())
    }

    fn finish(mut self) -> ReplicaDigests {
        let late = |node| (node, "it computed no digest in time".to_owned());
        self.result.unchecked.extend(self.waiting.into_iter().map(late));
        self.result
    }
}
