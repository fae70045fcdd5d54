//! Pattern matching for scans, with a work limit per page and per name.

use std::ops::ControlFlow;

use super::work;
use crate::kv::format::glob::{Pattern, STEPS_MAX};

/// A page ends after this many steps of pattern matching.
const PAGE_STEPS: u64 = 1 << 20;

/// The search for names that match a pattern, for one page.
pub(in crate::kv) struct Search<'a> {
    pattern: Pattern<'a>,
    steps: u64,
    names: u64,
    failed: bool,
}

impl<'a> Search<'a> {
    pub(in crate::kv) const fn new(pattern: &'a [u8]) -> Self {
        Self { pattern: Pattern::new(pattern), steps: 0, names: 0, failed: false }
    }

    pub(in crate::kv) fn finds(&mut self, name: &[u8]) -> bool {
        self.names += 1;
        if self.pattern.matches_everything() {
            return true;
        }
        let mut left = STEPS_MAX;
        let matching = self.pattern.matches_within(name, &mut left);
        self.steps += STEPS_MAX - left;
        self.failed |= matching.is_none();
        matching == Some(true)
    }

    /// Continues if `more` is set and the page is within its budget of matching steps.
    pub(in crate::kv) const fn go_on(&self, more: bool) -> ControlFlow<()> {
        match more && self.steps <= PAGE_STEPS {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    }

    /// The [work] so far.
    pub(in crate::kv) const fn work(&self) -> u64 {
        work::SCAN * self.names + self.steps
    }

    /// Returns `None` if matching a name was too expensive, so the results may be incomplete.
    pub(in crate::kv) const fn end(&self) -> Option<()> {
        if self.failed { None } else { Some(()) }
    }
}
