//! One attempt to decide a recorded split. It polls the engine's procedure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use autopilot::Split;
use engine::internal::procedure::{self, Procedures, Request, RequestSummary, Transport};
use engine::{ClusterAdminError, GroupId, NodeId, NodeView, Op, Outcome};
use futures_lite::future;

use crate::registry::RangeInfo;

type Result<T> = std::result::Result<T, ClusterAdminError>;

/// The requests in flight, each with its outcome once that has arrived.
///
/// The autopilot may deliver the outcome of an earlier attempt. It has the same key, so it belongs
/// to the same operation on the same node.
#[derive(Clone, Default)]
struct Link(Rc<RefCell<BTreeMap<RequestSummary, InFlight>>>);

enum InFlight {
    Sent(Request),
    Ended(Outcome),
}

impl Link {
    async fn outcome(&self, key: RequestSummary) -> Outcome {
        future::poll_fn(|_| {
            let mut requests = self.0.borrow_mut();
            match requests.remove(&key) {
                Some(InFlight::Ended(outcome)) => return Poll::Ready(outcome),
                sent => requests.extend(sent.map(|sent| (key, sent))),
            }
            Poll::Pending
        })
        .await
    }
}

impl Transport for Link {
    type Pending = RequestSummary;

    fn ask(&self, request: Request) -> RequestSummary {
        let key = request.summary();
        self.0.borrow_mut().insert(key, InFlight::Sent(request));
        key
    }

    /// Needs no timeout, because the node limits the time of each request.
    async fn wait(&self, key: RequestSummary, _: Duration) -> Option<Outcome> {
        Some(self.outcome(key).await)
    }
}

/// Returns whether the parent has accepted the split.
async fn decide(link: Link, split: Split, leader: NodeId, reachable: Vec<NodeId>) -> Result<bool> {
    let (parent, child) = (GroupId(split.parent), GroupId(split.child));
    let voters = split.voters.into_iter().map(NodeId).collect();
    let split = procedure::Split::new(parent, child, split.key.into(), voters, leader);
    // A parent that has retired before the split was recorded may be destroyed at any time, so it
    // gets no child. One that retires later is kept until the split has left the record.
    let available = async || {
        let describe = link.ask(Request::new(parent, Op::Read(RangeInfo::query())));
        let reply = link.outcome(describe).await;
        let reply = reply.map_err(|error| ClusterAdminError::Step(leader, error.into()))?;
        let is_retired = RangeInfo::decode(&reply).is_some_and(|info| info.is_retired);
        Ok(if is_retired { Vec::new() } else { reachable })
    };
    Procedures::new(&link, Duration::MAX).attempt_recorded_split(&split, available).await
}

pub(super) struct Attempt {
    link: Link,
    /// `None` once the attempt has ended.
    procedure: Option<Pin<Box<dyn Future<Output = Result<bool>>>>>,
    verdict: Option<bool>,
}

impl Attempt {
    pub(super) fn new(split: &Split, leader: NodeId, reachable: &BTreeSet<NodeId>) -> Self {
        let (link, reachable) = (Link::default(), reachable.iter().copied().collect());
        let procedure = Box::pin(decide(link.clone(), split.clone(), leader, reachable));
        let mut attempt = Self { link, procedure: Some(procedure), verdict: None };
        attempt.poll();
        attempt
    }

    /// Returns whether the parent has accepted the split, once that is known.
    pub(super) fn verdict(&self) -> Option<bool> {
        self.verdict
    }

    pub(super) fn has_failed(&self) -> bool {
        self.procedure.is_none() && self.verdict.is_none()
    }

    /// Returns the requests that have no outcome yet.
    pub(super) fn requests(&self, view: &NodeView) -> Vec<(RequestSummary, GroupId, Op)> {
        let route = |(key, request): (&RequestSummary, &InFlight)| {
            let InFlight::Sent(request) = request else { return None };
            let (address, op) = request.clone().route(view);
            Some((*key, address, op))
        };
        self.link.0.borrow().iter().filter_map(route).collect()
    }

    pub(super) fn outcome(&mut self, key: RequestSummary, outcome: Outcome) {
        self.link.0.borrow_mut().entry(key).and_modify(|it| *it = InFlight::Ended(outcome));
        self.poll();
    }

    fn poll(&mut self) {
        let Some(procedure) = &mut self.procedure else { return };
        match procedure.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => return,
            Poll::Ready(Ok(is_accepted)) => self.verdict = Some(is_accepted),
            Poll::Ready(Err(error)) => tracing::debug!(%error, "step of a split failed; retrying"),
        }
        self.procedure = None;
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").field("verdict", &self.verdict).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engine::RequestError;

    use super::*;
    use crate::wire;

    /// Returns the operations of an attempt whose leader is node 1 of 3.
    fn operations(reply: impl Fn(&str, u64) -> Outcome) -> String {
        let split = Split::new(2, 3, b"k".into(), vec![1, 2, 3]);
        let mut attempt = Attempt::new(&split, NodeId(1), &[1, 2, 3].map(NodeId).into());
        let mut operations = Vec::new();
        while attempt.procedure.is_some() {
            let key = *attempt.link.0.borrow().keys().next().unwrap();
            operations.push(key.operation);
            attempt.outcome(key, reply(key.operation, key.node.unwrap_or_default().0));
        }
        operations.dedup();
        operations.join(" ")
    }

    fn with_failures(failing: &[(&str, u64)]) -> String {
        operations(|operation, node| match failing.contains(&(operation, node)) {
            true => Err(RequestError::NoLeader),
            false => Ok(Bytes::new()),
        })
    }

    #[test]
    fn a_split_is_proposed_only_after_a_majority_with_the_leader_has_reserved_it() {
        assert_eq!(with_failures(&[]), "Query Read Reserve Propose");
        assert_eq!(with_failures(&[("Query", 1)]), "Query");
        assert_eq!(with_failures(&[("Reserve", 3)]), "Query Read Reserve Invite Propose");
        assert_eq!(with_failures(&[("Reserve", 3), ("Invite", 1)]), "Query Read Reserve Invite");
        assert_eq!(with_failures(&[("Reserve", 1)]), "Query Read Reserve Cancel");
        assert_eq!(with_failures(&[("Reserve", 2), ("Reserve", 3)]), "Query Read Reserve Cancel");
    }

    #[test]
    fn a_retired_parent_gets_no_child() {
        let retired = wire::encode(&RangeInfo { is_retired: true, ..RangeInfo::default() });
        let reply = |operation: &str, _| match operation {
            "Read" => Ok(retired.clone().into()),
            _ => Ok(Bytes::new()),
        };
        assert_eq!(operations(reply), "Query Read Cancel");
    }

    #[test]
    fn a_malformed_verdict_reserves_nothing() {
        assert_eq!(operations(|_, _| Ok(Bytes::from_static(b"?"))), "Query");
    }
}
