//! Who says a command a few bytes at a time is listened to now and then: to take in a byte costs as
//! much as a whole command, and others wait while thousands do that.

use std::time::Duration;

/// Fewer bytes than this that do not complete a command are a crumb.
const FRAGMENT_BYTES: usize = 64;
/// After so many in a row a connection is put off. Who writes a command in several parts has fewer.
const FRAGMENTS_MAX: u8 = 8;
/// For how long: what comes meanwhile is taken in together.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// The crumbs of a connection since it last said more.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlowSenderGuard {
    count: u8,
}

impl SlowSenderGuard {
    /// So many bytes came, and left a command in part or not. Whether that was one crumb too many.
    pub(super) fn add(&mut self, bytes: usize, partial: bool) -> bool {
        let is_fragment = partial && bytes < FRAGMENT_BYTES;
        self.count = if is_fragment { (self.count + 1).min(FRAGMENTS_MAX) } else { 0 };
        self.count == FRAGMENTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_little_again_and_again_is_put_off() {
        let mut slow_sender = SlowSenderGuard::default();
        let bytes_in = [(1, true), (1, true), (20, true), (1, false), (1, true)];
        assert!(!bytes_in.into_iter().any(|(bytes, partial)| slow_sender.add(bytes, partial)));
        assert!((2..FRAGMENTS_MAX).all(|_| !slow_sender.add(1, true)));
        assert!(slow_sender.add(1, true) && slow_sender.add(30, true), "until it says more");
        assert!(!slow_sender.add(FRAGMENT_BYTES, true) && !slow_sender.add(1, true));
    }
}
