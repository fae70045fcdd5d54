//! Turns the call of a remote client into an operation.
//!
//! The client may be another build of the service, or faulty. So the node checks all that its own
//! `Client` guarantees, and takes the version of each command from its own service.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;

use crate::bounds::KeyRange;
use crate::client::{check_bounds, check_life};
use crate::error::Failure;
use crate::limits::{
    KEY_BYTES_MAX, REQUEST_BYTES_MAX, SCANNED_KEYS_MAX, STEPS_MAX, check_size,
    too_many_scanned_keys,
};
use crate::remote::messages::{Body, Footprint, Input};
use crate::request_id::RequestId;
use crate::router::{
    Claims, Goal, Operation, OwnedSingle, Scan, Session, Source, Submission, Until, Waiting,
};
use crate::spans::Order;
use crate::wire::{Action, Check, Class, Mode, Step, StepKind};

/// A hold has the keys of all runs so far. This many runs of the largest size fit it.
const HELD_RUNS_MAX: usize = 4;

/// Decodes a command or a query, and returns its class.
pub(super) type Classify = fn(StepKind, &[u8]) -> Result<Class, Failure>;

/// The properties of a call, as far as it has been checked.
pub(super) struct Admission {
    classify: Classify,
    class: Class,
    bytes: usize,
}

/// What a call has beside its body.
pub(super) struct Circumstances {
    pub(super) id: Option<RequestId>,
    pub(super) source: Source,
    /// Ends when the client leaves.
    pub(super) presence: Weak<()>,
}

impl Admission {
    pub(super) fn new(classify: Classify) -> Self {
        Self { classify, class: Class::INTERNAL, bytes: 0 }
    }

    pub(super) fn admit(mut self, body: Body, around: Circumstances) -> Result<Operation, Failure> {
        let Circumstances { id, source, presence } = around;
        Ok(match (body, source) {
            (Body::Write(inputs), Source::Current) => {
                let steps = self.steps(StepKind::Command, inputs)?;
                Operation::Steps { steps, id, class: self.class }
            }
            (Body::Read(inputs), Source::Current) => {
                match &self.steps(StepKind::Query, inputs)?[..] {
                    [Step { key, input, .. }] => {
                        let bytes = [&key[..], input].concat();
                        Operation::Single(
                            OwnedSingle::new(bytes, key.len() as u32, false),
                            self.class,
                        )
                    }
                    steps => {
                        Operation::Steps { steps: steps.to_vec(), id: None, class: self.class }
                    }
                }
            }
            (Body::Read(inputs), source @ Source::Snapshot(_)) => {
                let steps = self.steps(StepKind::Query, inputs)?;
                Operation::Read(Box::new((source, steps, self.class)))
            }
            (Body::ReadAfter(key, actions), source @ Source::Closure(_)) => {
                // Each step has a copy of the key.
                actions.iter().try_for_each(|_| self.add_key(&key))?;
                self.add_read(&actions)?;
                let steps = actions.iter().map(|action| action.on(&key)).collect();
                Operation::Read(Box::new((source, steps, self.class)))
            }
            (Body::Scan { range, query, limit, is_streamed, is_descending }, source) => {
                let is_plain = !is_descending && matches!(source, Source::Current);
                require(limit > 0 && (is_streamed || is_plain), "scan")?;
                check_bounds(&range)?;
                self.add_input(StepKind::Query, &query)?;
                let order = if is_descending { Order::Descending } else { Order::Ascending };
                let class = self.class;
                let scan = Scan { range, query, limit, class, is_streamed, order, source };
                Operation::Scan(Box::new(scan))
            }
            (Body::Hold(footprint), Source::Closure(session)) => {
                self.submission(session, footprint, Goal::Hold)?
            }
            (Body::Commit(footprint, draft), Source::Closure(session)) => {
                self.submission(session, footprint, Goal::Commit(id.map(|id| (id, None, draft))))?
            }
            (Body::CommitAt(footprint, draft, key), Source::Closure(session)) => {
                // It may be the bound of a span.
                check_bounds(&KeyRange::new(key.clone(), None))?;
                let goal = Goal::Commit(id.map(|id| (id, Some(key), draft)));
                self.submission(session, footprint, goal)?
            }
            (Body::Watch { input, last, step_timeout_ms }, Source::Current) => {
                self.waiting((StepKind::Query, input), step_timeout_ms, Until::Differs(last), None)?
            }
            (Body::WriteWhenReady { input, limit_ms, step_timeout_ms }, Source::Current) => {
                let until = Until::Accepted(limit_ms, presence);
                self.waiting((StepKind::Command, input), step_timeout_ms, until, id)?
            }
            (Body::Snapshot { life_ms }, Source::Current) => {
                check_life(Duration::from_millis(life_ms))?;
                Operation::Snapshot { life_ms }
            }
            (Body::Clear(range), Source::Current) => {
                check_bounds(&range)?;
                Operation::Clear(Box::new(range))
            }
            (Body::Failures(range), Source::Current) => {
                check_bounds(&range)?;
                Operation::Failures(Box::new(range))
            }
            (Body::Discard(key, name), Source::Current) => {
                [&key, &name].into_iter().try_for_each(|part| self.add_key(part))?;
                Operation::Discard(Box::new((key, name)))
            }
            _ => return Err(invalid("context")),
        })
    }

    fn steps(&mut self, kind: StepKind, inputs: Vec<Input>) -> Result<Vec<Step>, Failure> {
        check_count(inputs.len())?;
        let mut steps = Vec::with_capacity(inputs.len());
        for (position, (key, input)) in inputs.into_iter().enumerate() {
            self.add_key(&key)?;
            self.add_input(kind, &input)?;
            steps.push(Step { position, key, kind, input });
        }
        Ok(steps)
    }

    fn waiting(
        &mut self,
        (kind, input): (StepKind, Input),
        timeout_ms: u64,
        until: Until,
        id: Option<RequestId>,
    ) -> Result<Operation, Failure> {
        let step = self.steps(kind, vec![input])?.swap_remove(0);
        Ok(Operation::Waiting(Box::new(Waiting { step, class: self.class, timeout_ms, until, id })))
    }

    fn submission(
        &mut self,
        session: Arc<Session>,
        Footprint { keys, spans }: Footprint,
        goal: Goal,
    ) -> Result<Operation, Failure> {
        let is_hold = matches!(goal, Goal::Hold);
        let kind = if is_hold { StepKind::Query } else { StepKind::Command };
        check_count((keys.len() + spans.len()).div_ceil(HELD_RUNS_MAX))?;
        check_count(keys.iter().map(|claim| claim.actions.len()).sum())?;
        let mut by_key = BTreeMap::new();
        for claim in keys {
            let is_locked = claim.mode == Mode::Exclusive
                || claim.mode == Mode::Shared && !claim.has_commands();
            let has_work = is_hold || !claim.actions.is_empty() || !claim.checks.is_empty();
            require(
                is_locked && has_work && claim.actions.iter().all(|it| it.kind == kind),
                "claim",
            )?;
            self.add_key(&claim.key)?;
            claim.actions.iter().try_for_each(|action| self.add_input(kind, &action.input))?;
            for check in &claim.checks {
                let Check::Key(actions, _) = check else { return Err(invalid("check")) };
                self.add_read(actions)?;
            }
            require(by_key.insert(claim.key.clone(), claim).is_none(), "claim")?;
        }
        let mut scanned_keys = 0;
        for (span, scan) in &spans {
            check_bounds(span)?;
            let Some(scan) = scan else { continue };
            require(scan.keys == *span && scan.items.is_sorted_by(|a, b| a.0 < b.0), "scan")?;
            self.add_input(StepKind::Query, &scan.query)?;
            scanned_keys += scan.items.len();
        }
        if scanned_keys > SCANNED_KEYS_MAX {
            return Err(Failure::TooLarge(too_many_scanned_keys()));
        }
        let claims = Claims::new(by_key, spans)?;
        Ok(Operation::Closure(Box::new(Submission { session, claims, class: self.class, goal })))
    }

    /// Adds commands whose changes are discarded, and the query that follows them.
    fn add_read(&mut self, actions: &[Action]) -> Result<(), Failure> {
        let (query, commands) = actions.split_last().ok_or_else(|| invalid("read"))?;
        check_count(commands.len())?;
        let is_query = matches!(query.kind, StepKind::Query | StepKind::QueryIfExists);
        require(is_query && commands.iter().all(|it| it.kind == StepKind::Command), "read")?;
        let may_use_reserve = self.class.may_use_reserve;
        actions.iter().try_for_each(|action| self.add_input(action.kind, &action.input))?;
        self.class.may_use_reserve = may_use_reserve;
        Ok(())
    }

    fn add_key(&mut self, key: &Bytes) -> Result<(), Failure> {
        check_size("a key", key.len(), KEY_BYTES_MAX).map_err(Failure::TooLarge)?;
        self.add_bytes(key.len())
    }

    fn add_input(&mut self, kind: StepKind, input: &Bytes) -> Result<(), Failure> {
        self.add_bytes(input.len())?;
        self.class = self.class.joined((self.classify)(kind, input)?);
        Ok(())
    }

    fn add_bytes(&mut self, bytes: usize) -> Result<(), Failure> {
        self.bytes += bytes;
        check_size("the request", self.bytes, REQUEST_BYTES_MAX).map_err(Failure::TooLarge)
    }
}

fn check_count(keys: usize) -> Result<(), Failure> {
    let cause = || Failure::TooLarge(format!("the request has over {STEPS_MAX} keys"));
    (keys <= STEPS_MAX).then_some(()).ok_or_else(cause)
}

fn require(is_valid: bool, subject: &str) -> Result<(), Failure> {
    is_valid.then_some(()).ok_or_else(|| invalid(subject))
}

fn invalid(subject: &str) -> Failure {
    Failure::Malformed(format!("the client has sent an invalid {subject}"))
}
