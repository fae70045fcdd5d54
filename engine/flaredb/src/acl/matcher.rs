//! Matches keys and channels against a user's patterns, within the work limit of one command.

use crate::kv::glob::{Pattern, STEPS_MAX};

/// Comparing this many literal bytes is one step.
const BYTES_PER_STEP: usize = 4;

/// Once it is exhausted, nothing matches.
#[derive(Debug)]
pub(crate) struct Matcher {
    steps_left: u64,
    /// The position of the rule that matched last. The keys of a command tend to share it.
    last_match: usize,
}

impl Default for Matcher {
    fn default() -> Self {
        Self { steps_left: STEPS_MAX, last_match: 0 }
    }
}

impl Matcher {
    pub(crate) fn steps(&self) -> u64 {
        STEPS_MAX - self.steps_left
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps_left == 0
    }

    /// Returns whether the work may be done.
    pub(crate) fn charge(&mut self, steps: usize) -> bool {
        self.steps_left = self.steps_left.saturating_sub(steps as u64);
        !self.is_exhausted()
    }

    /// Returns whether one of the rules passes the test.
    pub(super) fn any<T>(&mut self, rules: &[T], test: impl Fn(&mut Self, &T) -> bool) -> bool {
        let first = self.last_match.min(rules.len());
        for index in (first..rules.len()).chain(0..first) {
            if self.charge(1) && test(self, &rules[index]) {
                self.last_match = index;
                return true;
            }
        }
        false
    }

    /// A pattern such as `a*` or `a*z` takes the same time for a name of any length.
    pub(super) fn matches(&mut self, pattern: &[u8], name: &[u8]) -> bool {
        let is_literal = |byte: &u8| !matches!(byte, b'*' | b'?' | b'[' | b'\\');
        let common = pattern.iter().zip(name).take_while(|(a, b)| a == b && is_literal(a)).count();
        let (rest, name) = (&pattern[common..], &name[common..]);
        match rest {
            _ if !self.charge(common / BYTES_PER_STEP) => false,
            [byte, ..] if is_literal(byte) => false,
            _ if !self.charge(rest.len() / BYTES_PER_STEP) => false,
            [b'*', suffix @ ..] if suffix.iter().all(is_literal) => name.ends_with(suffix),
            _ => {
                let mut pattern = Pattern::new(rest);
                let found = pattern.matches_within(name, &mut self.steps_left);
                self.charge(pattern.parsed_bytes()) && found == Some(true)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_shortcuts_change_no_result(pattern in r"[ab*]{0,3}[ab*?\[\]\\]{0,3}") {
            for name in ["", "a", "b", "*", "aa", "ab", "ba", "a*", "a\\", "aab", "aba", "abab"] {
                let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
                let expected = crate::kv::glob::matches(pattern, name);
                assert_eq!(Matcher::default().matches(pattern, name), expected);
            }
        }
    }
}
