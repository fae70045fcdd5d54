//! Tracks the outcome of local proposals. Each has only one: committed, lost or uncertain.

use alloc::boxed::Box;

use crate::event::Event;
use crate::ids::{Index, LogId, Term};
use crate::lists::edit;
use crate::prefetch::Prefetcher;

/// Proposals of one term at consecutive indexes. An entry that the leader appends on its own is not
/// a proposal, and ends the run.
#[derive(Clone, Copy, Debug)]
struct Run {
    term: Term,
    first: Index,
    last: Index,
}

/// Local proposals whose outcome is pending, oldest term first.
///
/// Truncation does not decide an outcome: an entry overwritten here may survive elsewhere and still
/// be committed (thesis figure 3.7). Only a conflicting committed entry proves that it is lost.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposed(Box<[Run]>);

impl Proposed {
    #[inline(always)]
    pub(crate) fn track(&mut self, id: LogId) {
        match self.0.last_mut() {
            Some(run) if run.term == id.term && run.last.next() == id.index => run.last = id.index,
            _ => self.begin(id),
        }
    }

    #[cold]
    fn begin(&mut self, id: LogId) {
        edit(&mut self.0, |runs| runs.push(Run { term: id.term, first: id.index, last: id.index }));
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline(always)]
    pub(crate) fn prefetch(&self, cache: Prefetcher) {
        if let Some(run) = self.0.last() {
            cache.load(run);
        }
    }

    /// Reports the proposals that are lost now that the commit index has advanced from `old` to
    /// `new`. Terms never decrease in a log, so a committed entry also rules out all proposals of
    /// earlier terms at later indexes.
    #[inline]
    pub(crate) fn committed(
        &mut self,
        old: Index,
        new: Index,
        delivered: Index,
        term_at: impl Fn(Index) -> Option<Term>,
        lost: impl FnMut(LogId),
    ) {
        let newest = term_at(new);
        if let [run] = &self.0[..] {
            let from = run.first.max(old.next());
            let is_own = newest == Some(run.term) && (from > new || term_at(from) == newest);
            // Fast path: all newly committed entries have the run's term, and the run is
            // unfinished.
            if is_own && run.last > delivered {
                return;
            }
        }
        self.resolve(old, new, delivered, term_at, lost);
    }

    #[cold]
    fn resolve(
        &mut self,
        old: Index,
        new: Index,
        delivered: Index,
        term_at: impl Fn(Index) -> Option<Term>,
        mut lost: impl FnMut(LogId),
    ) {
        let newest = term_at(new);
        for run in &mut self.0 {
            let over = newest.is_some_and(|term| term > run.term);
            let from = run.first.0.max(old.0 + 1);
            let to = if over { run.last.0 } else { run.last.0.min(new.0) };
            let is_kept = |i| i <= new.0 && term_at(Index(i)) == Some(run.term);
            // If the first and last proposals were committed, so were all between.
            if from > to || is_kept(from) && is_kept(to) {
                continue;
            }
            for index in (from..=to).filter(|i| !is_kept(*i)).map(Index) {
                lost(LogId::new(run.term, index));
            }
            if over {
                run.last = run.last.min(new);
            }
        }
        edit(&mut self.0, |runs| runs.retain(|run| run.last > delivered && run.last >= run.first));
    }

    /// Reports every pending proposal after `known` as uncertain, and stops tracking it. `commit`
    /// and `term_at` describe the log.
    pub(crate) fn abandon(
        &mut self,
        known: Index,
        commit: Index,
        term_at: impl Fn(Index) -> Option<Term>,
        mut uncertain: impl FnMut(LogId),
    ) {
        for run in &mut self.0 {
            for index in (run.first.max(known.next()).0..=run.last.0).map(Index) {
                // An overwritten proposal was reported as lost when its index was committed.
                if index > commit || term_at(index) == Some(run.term) {
                    uncertain(LogId::new(run.term, index));
                }
            }
            run.last = run.last.min(known);
        }
        edit(&mut self.0, |runs| runs.retain(|run| run.last >= run.first));
    }

    /// Reports the proposals that become lost or uncertain when a snapshot ending at `last`
    /// replaces the log. `delivered`, `commit` and `term_at` describe the old log.
    pub(crate) fn covered(
        &mut self,
        delivered: Index,
        commit: Index,
        last: LogId,
        term_at: impl Fn(Index) -> Option<Term>,
        mut event: impl FnMut(Event),
    ) {
        for run in &mut self.0 {
            let from = run.first.0.max(delivered.0 + 1);
            let over = last.term > run.term;
            let to = if over { run.last } else { run.last.min(last.index) };
            for index in (from..=to.0).map(Index) {
                let id = LogId::new(run.term, index);
                if index <= commit {
                    // An overwritten proposal was reported as lost when its index was committed.
                    if term_at(index) == Some(run.term) {
                        event(Event::Uncertain { id });
                    }
                } else if index > last.index || run.term > last.term {
                    event(Event::Lost { id });
                } else {
                    event(Event::Uncertain { id });
                }
            }
            run.first = run.first.max(to.next());
        }
        edit(&mut self.0, |runs| runs.retain(|run| run.last >= run.first));
    }
}

#[cfg(test)]
mod tests {
    use super::Proposed;
    use crate::event::Event;
    use crate::ids::{Index, LogId, Term};
    use alloc::vec::Vec;

    #[test]
    fn a_proposal_is_lost_when_a_conflicting_entry_commits() {
        let id = |t, i| LogId::new(Term(t), Index(i));
        let mut proposed = Proposed::default();
        for e in [id(2, 5), id(2, 6), id(2, 7), id(4, 7), id(4, 8)] {
            proposed.track(e);
        }
        let mut lost = Vec::new();
        // 2/5 is committed, 3/6 replaced 2/6.
        let terms = |i: Index| Some(Term([2, 3, 4, 4][i.0 as usize - 5]));
        proposed.committed(Index(4), Index(5), Index(4), terms, |e| lost.push(e));
        assert_eq!(lost, []);
        proposed.committed(Index(5), Index(6), Index(5), terms, |e| lost.push(e));
        assert_eq!(lost, [id(2, 6), id(2, 7)], "no 2/7 can follow 3/6");
        proposed.committed(Index(6), Index(8), Index(8), terms, |e| lost.push(e));
        proposed.committed(Index(8), Index(9), Index(9), |_| Some(Term(9)), |e| lost.push(e));
        assert_eq!(lost.len(), 2, "each proposal ends once");
    }

    #[test]
    fn proposals_that_a_snapshot_may_contain_are_uncertain() {
        let id = |t, i| LogId::new(Term(t), Index(i));
        let ended = |term, last| {
            let mut proposed = Proposed::default();
            for e in [id(3, 5), id(3, 6), id(3, 7), id(3, 8)] {
                proposed.track(e);
            }
            let mut events = Vec::new();
            let terms = |_| Some(Term(3));
            proposed.covered(Index(5), Index(6), id(term, last), terms, |e| events.push(e));
            events
        };
        let (lost, open) =
            (|i| Event::Lost { id: id(3, i) }, |i| Event::Uncertain { id: id(3, i) });
        assert_eq!(ended(3, 7), [open(6), open(7)], "3/8 may come yet");
        assert_eq!(ended(4, 7), [open(6), open(7), lost(8)], "3/8 cannot follow 4/7");
        assert_eq!(ended(2, 7), [open(6), lost(7)], "3/7 cannot precede 2/7");
    }
}
