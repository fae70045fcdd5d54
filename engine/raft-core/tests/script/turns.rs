//! Drives the replicas: processes output, delivers messages and completes writes.

use raft_core::Ready;

use super::arguments::Outcome;
use super::interpreter::Interpreter;
use super::network::{Envelope, Filter};
use super::notation;
use super::output::Level;

/// More polls of one node, or rounds of one command, than this indicate a livelock.
const ROUNDS_MAX: usize = 10_000;

impl Interpreter {
    /// Processes a node's output: once if the node is asynchronous, otherwise until there is none.
    pub(crate) fn turn(&mut self, at: usize) -> Outcome {
        for _ in 0..ROUNDS_MAX {
            if !self.nodes[at].core.has_ready() {
                return Ok(());
            }
            self.poll(at);
            if self.nodes[at].is_async {
                return Ok(());
            }
            while self.nodes[at].persist()? {}
            while self.nodes[at].apply() {}
        }
        Err("the node never comes to rest".into())
    }

    fn poll(&mut self, at: usize) {
        let mut ready = Ready::default();
        self.nodes[at].input(|core| core.poll_ready(&mut ready));
        let node = &self.nodes[at];
        for event in &ready.events {
            let text = notation::event(node, event);
            let level = if text.starts_with("fault") { Level::Silent } else { Level::Full };
            self.out.line(level, &text);
        }
        let violations = self.invariants.observe(node, &ready);
        self.report_violations(violations);
        self.print_outputs(&ready);
        let from = self.nodes[at].id;
        for (to, message) in ready.messages.drain(..) {
            let envelope = Envelope { from, to: to.0, message };
            let text = envelope.text();
            let lost = if self.network.send(envelope) { "" } else { "lost: " };
            self.out.line(Level::Plain, &format!("{lost}{text}"));
        }
        self.nodes[at].keep(ready);
    }

    fn print_outputs(&mut self, ready: &Ready) {
        if let Some(receipt) = &ready.receipt {
            let (hard, snapshot) = (ready.hard_state.as_ref(), ready.snapshot.as_ref());
            let batch = notation::batch(hard, snapshot, &ready.entries_to_persist.to_vec());
            self.out.line(Level::Plain, &format!("persist #{}: {batch}", receipt.seq().0));
        }
        if !ready.committed_entries.is_empty() {
            let text = notation::entries(&ready.committed_entries.to_vec());
            self.out.line(Level::Plain, &format!("apply: {text}"));
        }
        for (id, outcome) in &ready.reads {
            self.out.line(Level::Plain, &notation::read(id.0, outcome));
        }
    }

    /// Counts and prints invariant violations.
    pub(crate) fn report_violations(&mut self, violations: Vec<String>) {
        for violation in violations {
            self.refused += 1;
            self.out.line(Level::Silent, &format!("LAW BROKEN: {violation}"));
        }
    }

    /// Delivers the matching messages to a node. Returns their number.
    pub(crate) fn deliver(&mut self, at: usize, filter: &Filter) -> usize {
        let to = self.nodes[at].id;
        let taken = self.network.take(to, filter);
        let count = taken.len();
        for Envelope { from, message, .. } in taken {
            self.out.line(Level::Plain, &notation::message(from, to, &message));
            let sender = raft_core::NodeId(from);
            let result = self.nodes[at].input(|core| core.handle_message(sender, message));
            if let Err(error) = result {
                self.out.line(Level::Plain, &format!("refused by {to}: {error}"));
            }
        }
        count
    }

    /// Drops the matching messages. Returns their number.
    pub(crate) fn drop_messages(&mut self, to: u64, filter: &Filter) -> usize {
        let taken = self.network.take(to, filter);
        for envelope in &taken {
            self.out.line(Level::Plain, &format!("dropped: {}", envelope.text()));
        }
        taken.len()
    }

    /// Makes the oldest batch durable. Returns whether there was one.
    pub(crate) fn persist(&mut self, at: usize) -> Outcome<bool> {
        if let Some((receipt, write)) = self.nodes[at].writes.front() {
            let (hard, snapshot) = (write.hard.as_ref(), write.snapshot.as_ref());
            let batch = notation::batch(hard, snapshot, &write.entries);
            self.out.line(Level::Plain, &format!("durable #{}: {batch}", receipt.seq().0));
        }
        self.nodes[at].persist()
    }

    /// Applies the oldest delivered entries. Returns whether there were any.
    pub(crate) fn apply(&mut self, at: usize) -> bool {
        if let Some(entries) = self.nodes[at].to_apply.front() {
            let text = notation::entries(entries);
            self.out.line(Level::Plain, &format!("applied: {text}"));
        }
        self.nodes[at].apply()
    }

    /// Runs these nodes until they are idle, without advancing time.
    pub(crate) fn stabilize(&mut self, among: &[usize]) -> Outcome {
        for _ in 0..ROUNDS_MAX {
            let mut is_idle = true;
            for at in among.iter().copied() {
                if self.nodes[at].core.has_ready() {
                    is_idle = false;
                    self.with_heading(at, "ready", |this| this.turn(at))?;
                }
            }
            for at in among.iter().copied() {
                if self.network.has(self.nodes[at].id) {
                    is_idle = false;
                    self.with_heading(at, "receives", |this| {
                        this.deliver(at, &Filter::default());
                        Ok(())
                    })?;
                }
            }
            for at in among.iter().copied() {
                if !self.nodes[at].writes.is_empty() {
                    is_idle = false;
                    self.with_heading(at, "persists", |this| {
                        while this.persist(at)? {}
                        Ok(())
                    })?;
                }
                if !self.nodes[at].to_apply.is_empty() {
                    is_idle = false;
                    self.with_heading(at, "applies", |this| {
                        while this.apply(at) {}
                        Ok(())
                    })?;
                }
            }
            if is_idle {
                return Ok(());
            }
        }
        Err("the nodes never come to rest".into())
    }

    /// Runs `act` under a heading for the node.
    pub(crate) fn with_heading(
        &mut self,
        at: usize,
        what: &str,
        act: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let heading = format!("> {} {what}", self.nodes[at].id);
        self.out.group(Some(&heading));
        let outcome = act(self);
        self.out.group(None);
        outcome
    }
}
