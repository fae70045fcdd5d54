//! The safety properties that span replicas (thesis figure 3.2).

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{Entry, Event, Index, Ready, Role, Term};

use super::disk::DiskImage;
use super::node::Node;

/// The history observed so far.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    leaders: BTreeMap<Term, u64>,
    /// With the lowest term in which it was seen to be committed.
    applied: BTreeMap<Index, (Entry, Term)>,
    reported: BTreeSet<String>,
}

impl Invariants {
    /// Checks an output. Returns the new violations.
    pub(crate) fn observe(&mut self, node: &Node, ready: &Ready) -> Vec<String> {
        let mut violations = Vec::new();
        for event in &ready.events {
            if let Event::Changed { role: Role::Leader, term, .. } = event {
                let other = *self.leaders.entry(*term).or_insert(node.id);
                if other != node.id {
                    violations
                        .push(format!("Election Safety: {other} and {} lead term {term}", node.id));
                }
                violations.extend(self.incomplete(node, *term));
            }
        }
        for entry in &ready.committed_entries {
            let now = node.core.term();
            let applied = self.applied.entry(entry.id.index);
            let (first, term) = applied.or_insert_with(|| (entry.clone(), now));
            *term = now.min(*term);
            if first != entry {
                violations.push(format!(
                    "State Machine Safety: {} was applied, {} applies {}",
                    first.id, node.id, entry.id
                ));
            }
        }
        self.unreported(violations)
    }

    /// Reports an entry committed in an earlier term that the new leader of `term` lacks.
    fn incomplete(&self, node: &Node, term: Term) -> Option<String> {
        let base = node.disk.0.borrow().machine.last.index;
        let earlier = self.applied.values().filter(|(_, seen)| *seen < term);
        let mut committed = earlier.map(|(e, _)| e.id).filter(|id| id.index > base);
        let lacking = committed.find(|id| node.core.term_at(id.index) != Some(id.term))?;
        Some(format!("Leader Completeness: {} leads without {lacking}", node.id))
    }

    /// Compares all logs. Returns the new violations.
    pub(crate) fn compare(&mut self, nodes: &[Node]) -> Vec<String> {
        let views: Vec<_> = nodes.iter().map(|n| (n.id, n.view())).collect();
        let mut violations = Vec::new();
        for (at, (one, log)) in views.iter().enumerate() {
            for (other, log_of_other) in &views[at + 1..] {
                if let Some(index) = mismatch(log, log_of_other) {
                    violations.push(format!("Log Matching: {one} and {other} differ at {index}"));
                }
            }
        }
        self.unreported(violations)
    }

    fn unreported(&mut self, mut violations: Vec<String>) -> Vec<String> {
        violations.retain(|violation| self.reported.insert(violation.clone()));
        violations
    }
}

/// Where two logs differ before an entry that they share.
fn mismatch(one: &DiskImage, other: &DiskImage) -> Option<Index> {
    let first = one.base.index.max(other.base.index).next().0;
    let last = one.last().index.min(other.last().index).0;
    let entry = |log: &DiskImage, index: u64| {
        log.entries.get((index - log.base.index.0 - 1) as usize).cloned()
    };
    let mut shared = false;
    for index in (first..=last).rev() {
        let (here, there) = (entry(one, index), entry(other, index));
        if here.as_ref().map(|e| e.id) == there.as_ref().map(|e| e.id) {
            shared = true;
        }
        if shared && here != there {
            return Some(Index(index));
        }
    }
    None
}
