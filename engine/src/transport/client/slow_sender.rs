//! Pauses clients that send a command a few bytes at a time. Receiving one byte costs as much as
//! receiving a command, so thousands of such clients would delay the others.

use std::time::Duration;

/// A smaller read that leaves a command incomplete is a fragment.
const FRAGMENT_BYTES: usize = 64;
/// Consecutive fragments that cause a pause. A client that merely splits its writes sends fewer.
const FRAGMENTS_MAX: u8 = 8;
/// The length of the pause. Bytes that arrive meanwhile are read together.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Counts the consecutive fragments of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlowSenderGuard {
    count: u8,
}

impl SlowSenderGuard {
    /// Records a read; `partial` means that it left a command incomplete. Returns whether to pause.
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
