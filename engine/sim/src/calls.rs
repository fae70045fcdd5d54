//! Runs the production procedures of `ClusterAdmin` and `ranges::Admin`, and interrupts them.
//!
//! An *operation* is what a user wants done. It takes one *call* of a procedure, or several if
//! those fail or are interrupted. A call runs on a node, with the `io` and the `files` of this
//! module. Each of its requests and sleeps is a *step*, at which its future may be dropped or a
//! node may crash.

mod files;
mod io;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use engine::internal::procedure::{Request, RequestSummary};
use engine::{GroupId, Outcome};

pub(crate) use self::files::MemoryFiles;
pub(crate) use self::io::CallIo;
use self::io::{Link, Wait};
use crate::cluster::Cluster;
use crate::queue::Event;
use crate::splits::{Caller, SplitEvent};
use crate::{NANOS_PER_MS, Nanos};

/// The time without progress after which a call fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);
/// After this many interruptions, no more faults aim at an operation.
const INTERRUPTIONS_MAX: u32 = 3;
/// More than the kinds of steps in any procedure, so that some calls get no fault.
const KINDS_MAX: usize = 16;
/// The name of a step that is no request.
const SLEEP: &str = "sleeping";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Procedure {
    Split,
    Recovery,
    Export,
    Backup,
    Restore,
}

#[derive(Clone)]
pub(crate) struct Operation {
    pub(crate) procedure: Procedure,
    /// In the split workload, the key of its job.
    pub(crate) group: GroupId,
    /// The user's disk. It loses its unsynced writes when the node of a call crashes.
    pub(crate) files: MemoryFiles,
    pub(crate) interruptions: u32,
}

impl Operation {
    pub(crate) fn new(procedure: Procedure, group: GroupId) -> Self {
        Self { procedure, group, files: MemoryFiles::default(), interruptions: 0 }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum CallEvent {
    Poll,
    /// The request with this ticket reaches the call's node.
    Send(u64, Box<Request>),
    Drop,
    Crash(usize),
}

struct Call {
    operation: Operation,
    node: usize,
    future: Pin<Box<dyn Future<Output = ()>>>,
    link: Link,
    /// The kinds of its steps so far.
    kinds: BTreeSet<&'static str>,
    last_step: &'static str,
    /// A call gets at most one fault of its own.
    aim: Option<Aim>,
}

/// Chooses the step of a fault. With one probability for all steps, nearly all faults would hit the
/// polling at the start of a procedure.
#[derive(Clone, Copy)]
struct Aim {
    /// No step is chosen until the call has taken more than this many kinds of steps.
    skipped_kinds: usize,
    /// After that, one in this many is.
    interval: u64,
}

#[derive(Default)]
pub(crate) struct Calls {
    running: BTreeMap<u64, Call>,
    last_id: u64,
    /// When each node has last started.
    started_at: BTreeMap<usize, Nanos>,
}

impl Calls {
    pub(crate) fn note_start(&mut self, node: usize, now: Nanos) {
        self.started_at.insert(node, now);
    }
}

impl Cluster {
    /// Begins a call on a random node, unless that is down. An interruption closes the channel.
    pub(crate) fn begin_call<F: Future + 'static>(
        &mut self,
        operation: &Operation,
        procedure: impl FnOnce(CallIo) -> F,
    ) -> Option<oneshot::Receiver<F::Output>> {
        let node = self.rng.index(self.plan.nodes);
        let (view, link) = (Arc::clone(&self.nodes[node].host.as_ref()?.view), Link::default());
        let future = procedure(CallIo::new(view, link.clone(), operation.files.clone()));
        let (sender, receiver) = oneshot::channel();
        let (skipped_kinds, interval) = (self.rng.index(KINDS_MAX), [1, 3, 20][self.rng.index(3)]);
        let may_interrupt = operation.interruptions < INTERRUPTIONS_MAX;
        let call = Call {
            operation: operation.clone(),
            node,
            // The user may have lost interest.
            future: Box::pin(async move { drop(sender.send(future.await)) }),
            link,
            kinds: BTreeSet::new(),
            last_step: SLEEP,
            aim: may_interrupt.then_some(Aim { skipped_kinds, interval }),
        };
        let Calls { running, last_id, .. } = &mut self.splits.calls;
        *last_id += 1;
        let (id, Operation { procedure, group, .. }) = (*last_id, operation);
        running.insert(id, call);
        self.trace.note(self.now, &[93, id, *procedure as u64, node as u64], || {
            format!("CALL {id} begins on node {}: {procedure:?} of group {group}", node + 1)
        });
        self.schedule_call(id, 0, CallEvent::Poll);
        Some(receiver)
    }

    fn schedule_call(&mut self, id: u64, delay: Nanos, event: CallEvent) {
        self.queue.push(self.now + delay, Event::Splits(SplitEvent::Call(id, event)));
    }

    pub(crate) fn call_event(&mut self, id: u64, event: CallEvent) {
        let Some(call) = self.splits.calls.running.get(&id) else { return };
        match event {
            CallEvent::Poll => self.poll_call(id),
            CallEvent::Send(ticket, request) => {
                let (node, summary) = (call.node, request.summary());
                let Some(host) = &self.nodes[node].host else { return };
                let routed = request.route(&host.view);
                self.call(node, routed, Caller::Call { id, ticket, request: summary });
            }
            CallEvent::Drop => self.interrupt_call(id, false),
            CallEvent::Crash(node) => {
                // These two often run after the other faults have ended.
                let is_late =
                    matches!(call.operation.procedure, Procedure::Recovery | Procedure::Restore);
                if self.healed.is_none() || is_late {
                    let is_silent = self.rng.one_in(2);
                    self.kill(node, is_silent);
                }
            }
        }
    }

    pub(crate) fn call_outcome(&mut self, id: u64, ticket: u64, outcome: Outcome) {
        if let Some(call) = self.splits.calls.running.get(&id) {
            call.link.deliver(ticket, outcome);
            let delay = self.rng.between(1000, 100_000);
            self.schedule_call(id, delay, CallEvent::Poll);
        }
    }

    fn poll_call(&mut self, id: u64) {
        let Calls { running, started_at, .. } = &mut self.splits.calls;
        let Some(call) = running.get_mut(&id) else { return };
        call.link.set_time(self.now - started_at[&call.node]);
        if call.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            running.remove(&id);
            return self.trace.note(self.now, &[98, id], || format!("CALL {id} returns"));
        }
        let (waits, operation) = (call.link.take_waits(), call.operation.clone());
        let requests = Vec::from_iter(waits.iter().filter_map(Wait::request));
        let delay_ms = self.watch_requests(&operation, &requests);
        for wait in waits {
            let step = match &wait {
                Wait::Request(_, request) => Some(request.summary().operation),
                Wait::Sleep(_) => Some(SLEEP),
                Wait::Timeout(_) => None,
            };
            let delay = self.rng.below(delay_ms * NANOS_PER_MS);
            // The parts of an upload go to one shard, which a real node keeps in order.
            let delay =
                if step.is_some_and(|it| it.eq_ignore_ascii_case("upload")) { 0 } else { delay };
            if let Some(step) = step {
                self.aim_at_step(id, step, delay);
            }
            match wait {
                Wait::Request(ticket, request) => {
                    self.schedule_call(id, delay, CallEvent::Send(ticket, Box::new(request)));
                }
                Wait::Sleep(time) | Wait::Timeout(time) => {
                    self.schedule_call(id, time, CallEvent::Poll);
                }
            }
        }
    }

    /// Sometimes plans a fault for a step that begins after `delay`: before that, or soon after.
    fn aim_at_step(&mut self, id: u64, step: &'static str, delay: Nanos) {
        let Some(call) = self.splits.calls.running.get_mut(&id) else { return };
        call.kinds.insert(step);
        call.last_step = step;
        let is_due =
            |aim: &mut Aim| call.kinds.len() > aim.skipped_kinds && self.rng.one_in(aim.interval);
        if call.aim.take_if(is_due).is_none() {
            return;
        }
        let fault = match self.rng.below(6) {
            0 | 1 => CallEvent::Crash(call.node),
            2 => CallEvent::Crash(self.rng.index(self.plan.nodes)),
            _ => CallEvent::Drop,
        };
        let delay = if self.rng.one_in(2) { 0 } else { delay + self.rng.below(NANOS_PER_MS) };
        self.schedule_call(id, delay, fault);
    }

    /// Ends the calls on a node that has crashed.
    pub(crate) fn interrupt_calls(&mut self, node: usize) {
        let on_node = self.splits.calls.running.iter().filter(|(_, call)| call.node == node);
        for id in Vec::from_iter(on_node.map(|(id, _)| *id)) {
            self.interrupt_call(id, true);
        }
    }

    fn interrupt_call(&mut self, id: u64, has_crashed: bool) {
        let Some(call) = self.splits.calls.running.remove(&id) else { return };
        let Call { operation: Operation { procedure, files, .. }, last_step, future, .. } = call;
        self.trace.note(self.now, &[89, id], || format!("CALL {id} is interrupted at {last_step}"));
        drop(future);
        if has_crashed {
            files.lose_unsynced();
        }
        match self.service.is_some() {
            true => self.count_admin_interruption(procedure, last_step, has_crashed),
            false => self.splits.count_interruption(procedure, last_step, has_crashed),
        }
    }

    /// Shows the workload the requests that a call is about to send. Returns their longest delay
    /// in milliseconds.
    fn watch_requests(&mut self, operation: &Operation, requests: &[RequestSummary]) -> u64 {
        match operation.procedure {
            Procedure::Split => return self.watch_split(operation.group, requests),
            Procedure::Recovery => self.watch_recovery(&operation.files, requests),
            Procedure::Export | Procedure::Backup | Procedure::Restore => {}
        }
        1
    }
}
