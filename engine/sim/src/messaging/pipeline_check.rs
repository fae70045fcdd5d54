//! The pipeline invariants. They compare each request's outcome with the appends that the replicas
//! applied, so they also cover writes whose outcome the client never learns.

use std::collections::BTreeMap;

use engine::{GroupId, Outcome, RequestError};

use super::codec::Position;
use crate::oracle::CheckResult;

#[derive(Debug)]
struct Request {
    id: u64,
    is_write: bool,
    /// The end of the list when the request was submitted.
    floor: Position,
    applied: Option<Position>,
    outcome: Option<Result<Position, RequestError>>,
}

/// Identifies the requests of one pipeline to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sequence {
    pub(super) pipeline: u64,
    pub(super) group: GroupId,
    /// Whether the requests have a pipeline ID. Without one they may be refused independently.
    pub(super) fenced: bool,
    pub(super) forward: bool,
}

/// All pipelined requests of a run.
#[derive(Default)]
pub(super) struct PipelineCheck {
    sequences: BTreeMap<Sequence, Vec<Request>>,
    /// The sequence of each request, and its index there.
    requests: BTreeMap<u64, (Sequence, usize)>,
    ends: BTreeMap<GroupId, Position>,
}

impl PipelineCheck {
    pub(super) fn submitted(&mut self, sequence: Sequence, id: u64, is_write: bool) {
        let floor = self.ends.get(&sequence.group).copied().unwrap_or_default();
        let requests = self.sequences.entry(sequence).or_default();
        self.requests.insert(id, (sequence, requests.len()));
        requests.push(Request { id, is_write, floor, applied: None, outcome: None });
    }

    pub(super) fn applied(&mut self, id: u64, position: Position) -> CheckResult {
        self.ends.insert(position.group, position);
        self.update(id, |request| match request.applied.replace(position) {
            None => Ok(()),
            Some(first) => {
                Err(format!("Write Once: request {id} was applied at {first:?} and {position:?}"))
            }
        })
    }

    pub(super) fn completed(&mut self, id: u64, outcome: &Outcome) -> CheckResult {
        let outcome = match outcome {
            Ok(reply) => Ok(Position::from_reply(reply, id).ok_or_else(|| {
                format!("True Outcome: request {id} got another request's reply")
            })?),
            Err(error) => Err(*error),
        };
        self.update(id, |request| {
            request.outcome = Some(outcome);
            Ok(())
        })
    }

    /// Whether the request directly before this one succeeded.
    pub(super) fn follows_success(&self, id: u64) -> bool {
        let (sequence, index) = self.requests[&id];
        matches!(self.sequences[&sequence][..index], [.., Request { outcome: Some(Ok(_)), .. }])
    }

    /// Changes a request, then checks it alone and against the others of its sequence.
    fn update(&mut self, id: u64, change: impl FnOnce(&mut Request) -> CheckResult) -> CheckResult {
        let (sequence, index) = self.requests[&id];
        let requests = self.sequences.entry(sequence).or_default();
        change(&mut requests[index])?;
        let request = &requests[index];
        check_outcome(request)?;
        requests[..index].iter().try_for_each(|earlier| check_order(sequence, earlier, request))?;
        requests[index + 1..].iter().try_for_each(|later| check_order(sequence, request, later))
    }
}

fn check_outcome(request: &Request) -> CheckResult {
    let problem = match request.outcome {
        None | Some(Err(RequestError::Uncertain { .. })) => return Ok(()),
        Some(Err(_)) if request.applied.is_some() => "a refused write was applied",
        Some(Ok(position)) if request.is_write && request.applied != Some(position) => {
            "a write was not applied as acknowledged"
        }
        Some(Ok(position)) if position < request.floor => "a read is stale",
        Some(_) => return Ok(()),
    };
    Err(format!("True Outcome: {problem}: {request:?}"))
}

fn check_order(sequence: Sequence, earlier: &Request, later: &Request) -> CheckResult {
    // A forwarded read may be retried after a later read was served.
    let orders_reads = earlier.is_write || !sequence.forward;
    let (invariant, problem) = match (earlier.outcome, later.applied, later.outcome) {
        (Some(Err(error)), Some(_), _) if sequence.fenced && error.is_retryable() => {
            ("Pipeline Fence", "was applied despite the refusal of")
        }
        (Some(Ok(first)), Some(second), _) if second <= first => {
            ("Pipeline Order", "was applied before")
        }
        (Some(Ok(first)), _, Some(Ok(second))) if orders_reads && second < first => {
            ("Pipeline Order", "read an older state than")
        }
        _ => return Ok(()),
    };
    Err(format!(
        "{invariant}: request {} {problem} request {} in {sequence:?}\n  {earlier:?}\n  {later:?}",
        later.id, earlier.id
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether it is a write, the length at which it is applied, and its outcome.
    type Step = (bool, Option<u64>, Result<u64, RequestError>);

    fn check(steps: [Step; 2]) -> CheckResult {
        let (mut check, group) = (PipelineCheck::default(), GroupId(1));
        for (id, (is_write, ..)) in (0..).zip(steps) {
            check.submitted(
                Sequence { pipeline: 1, group, fenced: true, forward: false },
                id,
                is_write,
            );
        }
        (0..).zip(steps).try_for_each(|(id, (_, applied, outcome))| {
            let at = |length| Position { group, length };
            applied.map_or(Ok(()), |length| check.applied(id, at(length)))?;
            check.completed(id, &outcome.map(|length| at(length).reply_to(id).into()))
        })
    }

    #[test]
    fn each_violation_is_reported_under_its_invariant() {
        let (read, write) = (|n| (false, None, Ok(n)), |n| (true, Some(n), Ok(n)));
        let refused = Err(RequestError::NoLeader);
        assert_eq!(check([read(0), write(1)]).and(check([write(1), read(1)])), Ok(()));
        for (steps, invariant) in [
            ([read(1), write(1)], "Pipeline Order"),
            ([write(1), read(0)], "Pipeline Order"),
            ([write(2), write(1)], "Pipeline Order"),
            ([(false, None, refused), write(1)], "Pipeline Fence"),
            ([read(0), (true, Some(1), refused)], "True Outcome"),
            ([read(0), (true, None, Ok(1))], "True Outcome"),
        ] {
            assert!(check(steps).is_err_and(|what| what.starts_with(invariant)), "{steps:?}");
        }
    }
}
