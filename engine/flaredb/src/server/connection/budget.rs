//! Limits the expected total size of the replies in flight on a connection.

/// Parsing pauses while the expected total size of the replies in flight exceeds this.
const ANSWERS_BYTES_MAX: usize = 4 << 20;
/// The expected reply size per key until the client's actual sizes are known. Even if all values
/// have the maximum length, the client's first requests do not get it evicted.
const ANSWER_BYTES_FIRST: usize = 256 << 10;

/// Estimates the size of the replies in flight from the size of recent replies.
#[derive(Debug)]
pub(super) struct ReplyBudget {
    /// Keys that are being read.
    keys: usize,
    /// The expected reply size per key, tracked as a decaying maximum.
    expected: usize,
}

impl Default for ReplyBudget {
    fn default() -> Self {
        Self { keys: 0, expected: ANSWER_BYTES_FIRST }
    }
}

impl ReplyBudget {
    /// Records a request in flight for `keys` keys. Pass zero if its reply is short regardless of
    /// their values.
    pub(super) fn add(&mut self, keys: u32) {
        self.keys += keys as usize;
    }

    /// Records that a request has received a reply of size `bytes`.
    pub(super) fn done(&mut self, keys: u32, bytes: usize) {
        if let Some(each) = bytes.checked_div(keys as usize) {
            self.expected = (self.expected - self.expected / 8).max(each);
        }
        debug_assert!(self.keys >= keys as usize, "a request is done once");
        self.keys = self.keys.saturating_sub(keys as usize);
    }

    /// Whether further requests should wait.
    pub(super) fn is_spent(&self) -> bool {
        self.keys.saturating_mul(self.expected) > ANSWERS_BYTES_MAX
    }
}
