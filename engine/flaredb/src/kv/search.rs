//! Pattern matching for scans, with a work limit per page and per name.

use std::ops::ControlFlow;

use super::glob::matches_within;

/// A page ends when so many steps were taken to match its pattern.
const PAGE_STEPS: u64 = 1 << 20;

/// No name may take more steps than this, about fifty milliseconds.
const NAME_STEPS: u64 = 16 << 20;

/// The search for names that match a pattern, for one page.
pub(super) struct Search<'a> {
    pattern: &'a [u8],
    steps: u64,
    failed: bool,
}

impl<'a> Search<'a> {
    pub(super) const fn new(pattern: &'a [u8]) -> Self {
        Self { pattern, steps: 0, failed: false }
    }

    pub(super) fn finds(&mut self, name: &[u8]) -> bool {
        if self.pattern == b"*" {
            return true;
        }
        let mut left = NAME_STEPS;
        let matching = matches_within(self.pattern, name, &mut left);
        self.steps += NAME_STEPS - left;
        self.failed |= matching.is_none();
        matching == Some(true)
    }

    /// Whether the page may have more, unless there is another reason why not.
    pub(super) const fn go_on(&self, more: bool) -> ControlFlow<()> {
        match more && self.steps <= PAGE_STEPS {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    }

    /// None if a name was too hard to compare: what was found may not be all.
    pub(super) const fn end(&self) -> Option<()> {
        if self.failed { None } else { Some(()) }
    }
}
