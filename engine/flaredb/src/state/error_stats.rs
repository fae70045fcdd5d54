//! Error reply counts by error code.

use engine::Counter;

/// The codes that error replies begin with. Any other code is counted under the first.
const CODES: [&str; 21] = [
    "ERR",
    "WRONGTYPE",
    "CROSSSLOT",
    "EXECABORT",
    "CLUSTERDOWN",
    "UNCERTAIN",
    "OVERLOADED",
    "OOM",
    "LOADING",
    "SESSIONLOST",
    "NOAUTH",
    "WRONGPASS",
    "NOPROTO",
    "DENIED",
    "NOTLEADER",
    "NOSCRIPT",
    "NOTBUSY",
    "TRYAGAIN",
    "UNBLOCKED",
    "NOGROUP",
    "NOPERM",
];

/// How many errors there were of each code.
pub(crate) type ErrorTotals = [u64; CODES.len()];

/// Error replies of one shard, counted by error code. Written only by the shard's thread.
#[derive(Debug, Default)]
pub(crate) struct ErrorCounts([Counter; CODES.len()]);

impl ErrorCounts {
    /// Counts an error reply.
    pub(crate) fn note(&self, text: &[u8]) {
        let code = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let place = CODES.iter().position(|known| known.as_bytes() == code).unwrap_or(0);
        self.0[place].add(1);
    }

    /// All of them.
    pub(crate) fn read(&self) -> u64 {
        self.0.iter().map(Counter::read).sum()
    }

    pub(crate) fn add_to(&self, totals: &mut ErrorTotals) {
        totals.iter_mut().zip(&self.0).for_each(|(sum, counter)| *sum += counter.read());
    }
}

/// Each code, and how many there were.
pub(crate) fn by_code(totals: ErrorTotals) -> impl Iterator<Item = (&'static str, u64)> {
    CODES.into_iter().zip(totals)
}
