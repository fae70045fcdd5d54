//! Holds back a command until the peers have processed its messages about the script cache, or
//! about keyspace notifications. Also holds back SENTINEL until the master has shown that it runs.
//!
//! The command stays in the input meanwhile, so the connection's commands keep their order.

use std::sync::Arc;

use engine::ProtocolContext;

use super::Connection;
use crate::command::audit::Record;
use crate::command::config::is_shared_change;
use crate::command::scripts::{digest_of, notify_peers};
use crate::command::session::Queued;
use crate::command::{Call, Category, Role, Spec};
use crate::resp::Args;
use crate::state::pubsub::{SURVEY_POLL_INTERVAL, SURVEY_TIMEOUT_MS};
use crate::state::{Port, Server};

/// How long SENTINEL waits for a master that neither replies nor disconnects.
const PROBE_TIMEOUT_MS: u64 = 250;

/// The wait of a command. Dropping it cancels the survey.
#[derive(Debug)]
pub(super) struct Barrier {
    server: Arc<Server>,
    /// `None` while the node is starting: the messages are sent again until all peers get them.
    survey: Option<u64>,
    started_ms: u64,
    /// Logged if the connection closes before the handler runs: the messages have had their effect.
    records: Vec<Record>,
}

impl Barrier {
    /// Ends the wait of a command that continues.
    fn finish(mut self) {
        self.records.clear();
    }
}

impl Drop for Barrier {
    fn drop(&mut self) {
        self.survey.inspect(|id| self.server.pubsub().cancel_survey(*id));
        self.records.iter().for_each(Record::log);
    }
}

impl Connection {
    /// Returns whether the current command must wait. The connection is then woken later.
    #[inline]
    pub(super) fn awaits_peers(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        context: &mut ProtocolContext<'_>,
    ) -> bool {
        match spec.role {
            Role::Exec | Role::Config => self.poll_barrier(spec, args, context),
            Role::Sentinel => self.probe_master(context),
            _ => spec.category == Category::Scripting && self.poll_barrier(spec, args, context),
        }
    }

    /// Returns whether SENTINEL must wait. A client may notice the master's crash before this node
    /// does, and those of the standalone port expect a running node at their first attempt.
    #[cold]
    fn probe_master(&mut self, context: &mut ProtocolContext<'_>) -> bool {
        let (now_ms, view, server) = (context.unix_ms(), context.view(), &self.server);
        if self.barrier.is_none() && self.session.port == Port::Standalone {
            let master = self.session.sentinel(view).master().map(|master| master.node);
            self.barrier = master.filter(|node| *node != view.node()).map(|node| {
                let survey = Some(server.pubsub().probe(node, context.waker()));
                let (server, records) = (Arc::clone(server), Vec::new());
                Box::new(Barrier { server, survey, started_ms: now_ms, records })
            });
        }
        self.barrier.take_if(|barrier| {
            now_ms.abs_diff(barrier.started_ms) >= PROBE_TIMEOUT_MS
                || barrier.survey.is_some_and(|id| server.pubsub().poll_survey(id, false).is_some())
        });
        if self.barrier.is_some() {
            context.wake_after(SURVEY_POLL_INTERVAL);
        }
        self.barrier.is_some()
    }

    #[inline(never)]
    fn poll_barrier(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        context: &mut ProtocolContext<'_>,
    ) -> bool {
        let now_ms = context.unix_ms();
        if self.barrier.as_ref().is_none_or(|barrier| barrier.survey.is_none()) {
            let is_starting = self.server.awaits_first_connections(context.view(), now_ms);
            self.barrier.take().into_iter().for_each(|barrier| barrier.finish());
            let (sent, server) = (self.notify_peers(spec, args, context), &self.server);
            self.barrier = sent.map(|records| {
                Box::new(Barrier {
                    server: Arc::clone(server),
                    survey: (!is_starting).then(|| server.pubsub().barrier(context.waker())),
                    started_ms: now_ms,
                    records,
                })
            });
        }
        let server = &self.server;
        let passed = self.barrier.take_if(|barrier| {
            let is_overdue = now_ms.abs_diff(barrier.started_ms) >= SURVEY_TIMEOUT_MS;
            barrier.survey.is_some_and(|id| server.pubsub().poll_survey(id, is_overdue).is_some())
                || digest_of(spec, args).is_some_and(|sha| server.scripts().get(sha).is_some())
        });
        passed.into_iter().for_each(|barrier| barrier.finish());
        if self.barrier.is_some() {
            context.wake_after(SURVEY_POLL_INTERVAL);
        }
        self.barrier.is_some()
    }

    /// Sends the messages of a command. If it has any, returns the records of the destructive ones.
    fn notify_peers(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        context: &ProtocolContext<'_>,
    ) -> Option<Vec<Record>> {
        if spec.role == Role::Config {
            // The handler sends the message. Running it again after the wait changes nothing.
            let (now, micros, view) = (self.now, context.unix_micros(), context.view());
            let (args, session, out) = (*args, &mut self.session, &mut Vec::new());
            let is_sent = session.transaction.is_none()
                && is_shared_change(spec, &args)
                && Call { args, spec, now, micros, view, session, out }.invoke().is_ok();
            return is_sent.then(|| Vec::from_iter(Record::of(&self.session, spec, &args)));
        }
        let mut sent = None;
        let mut notify = |spec: &Spec, args: &Args<'_>| {
            if notify_peers(&self.server, spec, args, context.unix_micros()) {
                sent.get_or_insert_with(Vec::new).extend(Record::of(&self.session, spec, args));
            }
        };
        // In a transaction, SCRIPT runs at EXEC, but EVALSHA looks its script up when it is queued.
        match &self.session.transaction {
            Some(open) if spec.role == Role::Exec && !open.failed => {
                // One that may still abort only fetches scripts now, and changes them afterwards.
                let is_local = open.is_local();
                let is_exists = |word: &[u8]| word.eq_ignore_ascii_case(b"exists");
                for step in &open.steps {
                    if let Queued::Command(spec, args) = step
                        && (is_local || args.args().from(1).next().is_some_and(is_exists))
                    {
                        notify(spec, &args.args());
                    }
                }
            }
            Some(_) if spec.role != Role::Script => {}
            _ => notify(spec, args),
        }
        sent
    }
}
