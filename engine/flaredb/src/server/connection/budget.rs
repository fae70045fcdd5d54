//! Limits the expected total size of the replies in flight on a connection.

/// Parsing pauses while the answers under way are expected to have this many bytes together.
const ANSWERS_BYTES_MAX: usize = 4 << 20;
/// What the answer about one key is expected to have until the client's own are known. Even if all
/// are as long as a value may be, what it asks for first does not get it cut off.
const ANSWER_BYTES_FIRST: usize = 256 << 10;

/// Estimates the size of the replies in flight from the size of recent replies.
#[derive(Debug)]
pub(super) struct ReplyBudget {
    /// Keys that are being read.
    keys: usize,
    /// How long the answer about one key is expected to be: a maximum that fades.
    expected: usize,
}

impl Default for ReplyBudget {
    fn default() -> Self {
        Self { keys: 0, expected: ANSWER_BYTES_FIRST }
    }
}

impl ReplyBudget {
    /// A request about so many keys is under way; none if its answer is short whatever they hold.
    pub(super) fn add(&mut self, keys: u32) {
        self.keys += keys as usize;
    }

    /// The request has its answer, of so many bytes.
    pub(super) fn done(&mut self, keys: u32, bytes: usize) {
        if let Some(each) = bytes.checked_div(keys as usize) {
            self.expected = (self.expected - self.expected / 8).max(each);
        }
        debug_assert!(self.keys >= keys as usize, "a request is done once");
        self.keys = self.keys.saturating_sub(keys as usize);
    }

    /// Whether no more should be asked for now.
    pub(super) fn is_spent(&self) -> bool {
        self.keys.saturating_mul(self.expected) > ANSWERS_BYTES_MAX
    }
}
