//! Who says a command a few bytes at a time is listened to now and then: to take in a byte costs as
//! much as a whole command, and others wait while thousands do that.

use std::time::Duration;

/// Fewer bytes than this that do not complete a command are a crumb.
const CRUMB_BYTES: usize = 64;
/// After so many in a row a connection is put off. Who writes a command in several parts has fewer.
const CRUMBS_MAX: u8 = 8;
/// For how long: what comes meanwhile is taken in together.
pub(super) const PUT_OFF: Duration = Duration::from_secs(1);

/// The crumbs of a connection since it last said more.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Crumbs {
    count: u8,
}

impl Crumbs {
    /// So many bytes came, and left a command in part or not. Whether that was one crumb too many.
    pub(super) fn add(&mut self, bytes: usize, in_part: bool) -> bool {
        let is_crumb = in_part && bytes < CRUMB_BYTES;
        self.count = if is_crumb { (self.count + 1).min(CRUMBS_MAX) } else { 0 };
        self.count == CRUMBS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_little_again_and_again_is_put_off() {
        let mut crumbs = Crumbs::default();
        let said = [(1, true), (1, true), (20, true), (1, false), (1, true)];
        assert!(!said.into_iter().any(|(bytes, in_part)| crumbs.add(bytes, in_part)));
        assert!((2..CRUMBS_MAX).all(|_| !crumbs.add(1, true)));
        assert!(crumbs.add(1, true) && crumbs.add(30, true), "until it says more");
        assert!(!crumbs.add(CRUMB_BYTES, true) && !crumbs.add(1, true));
    }
}
