//! Alternates between the events of a cluster and the tasks of its workload.

use std::cell::{RefCell, RefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use engine::{GroupId, Op, Outcome, RequestError};
use futures_lite::future;

use super::executor::Executor;
use super::{Recipient, ServiceCounts};
use crate::cluster::Cluster;
use crate::splits::Caller;
use crate::trace::Trace;
use crate::{NANOS_PER_MS, Nanos, Report, ScenarioReport, describe_panic};

/// The longest run, in minutes of virtual time.
const MINUTES_MAX: u64 = 10;
/// A request of the operator gets no outcome if its node crashes.
const OPERATOR_TIMEOUT_MS: u64 = 2000;

pub(super) struct Runtime {
    cluster: RefCell<Cluster>,
    executor: Executor,
}

impl Runtime {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster: RefCell::new(cluster), executor: Executor::new() }
    }

    pub(super) fn cluster(&self) -> RefMut<'_, Cluster> {
        self.cluster.borrow_mut()
    }

    pub(super) fn executor(&self) -> &Executor {
        &self.executor
    }

    pub(super) fn now(&self) -> Nanos {
        self.cluster().now
    }

    pub(super) async fn sleep(&self, duration: Nanos) {
        // A timer is dropped only with its task.
        let _ = self.executor.timer(self.now().saturating_add(duration)).await;
    }

    /// Submits a request of the operator on a node.
    pub(super) async fn call(&self, node: usize, request: (GroupId, Op)) -> Outcome {
        let (sender, receiver) = oneshot::async_channel();
        let recipient = Recipient::Operator(self.cluster().service().replies.len());
        self.cluster().service_mut().replies.push(Some(sender));
        self.cluster().call(node, request, Caller::Service(recipient));
        let timeout = async {
            self.sleep(OPERATOR_TIMEOUT_MS * NANOS_PER_MS).await;
            None
        };
        let outcome = future::or(async { receiver.await.ok() }, timeout).await;
        outcome.unwrap_or(Err(RequestError::Stopped))
    }

    /// Runs until a task ends the run, or an invariant is violated.
    pub(super) fn run(&self) -> ScenarioReport {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| while self.step() {})) {
            self.cluster().fail(format!("panic: {}", describe_panic(&*panic)));
        }
        self.executor.cancel_all();
        let (report, service) = self.cluster().stop_all_services();
        ScenarioReport { report, service, ..ScenarioReport::default() }
    }

    /// Returns false once the run has ended.
    fn step(&self) -> bool {
        let polled = catch_unwind(AssertUnwindSafe(|| self.executor.run_woken()));
        let mut cluster = self.cluster();
        match polled {
            Ok(true) => cluster.notice_requests(),
            Ok(false) => {}
            Err(panic) => cluster.fail(format!("Workload: {}", describe_panic(&*panic))),
        }
        cluster.notice_wakes();
        if cluster.now > MINUTES_MAX * 60_000 * NANOS_PER_MS {
            cluster.fail(format!("Workload: it has not ended in {MINUTES_MAX} simulated minutes"));
        }
        let next_at = cluster.queue.next_at();
        if cluster.failure.is_some() {
            return false;
        }
        if let Some(at) = self.executor.fire_timer(next_at.unwrap_or(Nanos::MAX).min(cluster.until))
        {
            cluster.now = at;
            return true;
        }
        if next_at.is_none() {
            cluster.fail("Workload: it waits although all nodes are dead".to_owned());
        }
        cluster.process_event()
    }

    /// Continues the run, with its trace and statistics, in another cluster.
    pub(super) fn replace_cluster(&self, mut new: Cluster) {
        let mut old = self.cluster();
        new.trace = std::mem::replace(&mut old.trace, Trace::new(0, 0));
        let (report, counts) = old.stop_all_services();
        new.failure.clone_from(&report.failure);
        new.stats = report;
        new.service_mut().counts.merge(&counts);
        *old = new;
    }
}

impl Cluster {
    fn stop_all_services(&mut self) -> (Report, ServiceCounts) {
        (0..self.plan.nodes).for_each(|node| self.stop_service(node));
        (self.take_report(), std::mem::take(&mut self.service_mut().counts))
    }
}
