//! With read leases, a read that combines collections, such as `SINTER`, runs like a read-only
//! script on copies from this node's replicas.
//!
//! If it meets a lock, a write or a limit on copies, it becomes a transaction, as without leases.

use std::sync::Arc;

use engine::{NodeView, Op, RequestError};

use super::{DISCOVERY_RUNS, ScriptJob};
use crate::kv::batch::{Layout, Shape, merge};
use crate::kv::request::Envelope;
use crate::server::job::{Cluster, KeyedJob, Next, Outcomes};
use crate::slots::SlotList;
use crate::state::Server;

#[derive(Debug)]
pub(crate) struct CombiningJob {
    /// The request as a batch of one. `None` once the transaction has started.
    on_copies: Option<ScriptJob>,
    layout: Layout,
    transaction: KeyedJob,
}

impl CombiningJob {
    /// Whether a request needs this job to be local. A lone command in one slot is a plain read.
    pub(in crate::server::job) fn suits(op: &Op, slots: &[u16], view: &NodeView) -> bool {
        view.uses_read_leases()
            && (slots.len() > 1
                || matches!(op, Op::Write(entry) if Envelope::of_transaction(entry).is_some()))
            && Envelope::of_op(op).is_combining_read()
    }

    pub(in crate::server::job) fn new(
        op: Op,
        slots: SlotList,
        server: &Arc<Server>,
        unix_ms: u64,
    ) -> Self {
        let (entry, layout) = merge(std::iter::once(&op), Shape::default(), unix_ms);
        let mut job = ScriptJob {
            needs_copies: true,
            prefers_copies: true,
            has_waived_locks: true,
            batch_runs_max: DISCOVERY_RUNS - 1,
            // It neither locks nor publishes, so it needs no unique ID.
            ..ScriptJob::new(entry, 0, true, server, unix_ms)
        };
        job.set_yields(true);
        let writes = matches!(op, Op::Write(_));
        Self { on_copies: Some(job), layout, transaction: KeyedJob::new(op, slots, writes) }
    }

    pub(in crate::server::job) fn keys(&self) -> Vec<&[u8]> {
        self.transaction.keys()
    }

    pub(in crate::server::job) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let Some(job) = self.on_copies.as_mut().filter(|job| job.runs_locally(cluster)) else {
            return self.start_transaction(cluster);
        };
        let next = job.start(cluster);
        self.follow(next, cluster)
    }

    pub(in crate::server::job) fn resume(
        &mut self,
        outcomes: Outcomes,
        cluster: Cluster<'_>,
    ) -> Next {
        let Some(job) = &mut self.on_copies else {
            return self.transaction.resume(outcomes, cluster);
        };
        let next = job.resume(outcomes, cluster);
        self.follow(next, cluster)
    }

    fn follow(&mut self, next: Next, cluster: Cluster<'_>) -> Next {
        let reply = match next {
            Next::Finish(Ok(reply)) => self.layout.split(&reply).and_then(|mut all| all.pop()),
            Next::Finish(Err(RequestError::TooLarge)) => None,
            next => return next,
        };
        reply.map_or_else(|| self.start_transaction(cluster), |reply| Next::Finish(Ok(reply)))
    }

    fn start_transaction(&mut self, cluster: Cluster<'_>) -> Next {
        self.on_copies = None;
        self.transaction.start(cluster)
    }
}
