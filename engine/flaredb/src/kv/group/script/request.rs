//! The request that asks a leader to evaluate script calls.
//!
//! Like a call, it has an operation code that no command version includes. Its operands are its ID
//! (8 bytes), its first key (length-prefixed), and the call or the enclosing entry.

use bytes::Bytes;

use crate::kv::format::codec::Operand::{Fixed, Prefixed, Raw};
use crate::kv::format::codec::{Reader, encode, header};
use crate::kv::format::entry::UNSTAGED_BYTES_MAX;
use crate::kv::group::distributed::KEYS_MAX;
use crate::kv::partition::request::Envelope;
use crate::resp::parser::COMMAND_BYTES_MAX;

const REQUEST: u8 = 255;
/// The same for a batch. Its leader needs command version 14.
const BATCH_REQUEST: u8 = 251;
/// The same two for a request that is starving. Its leader needs command version 15.
const STARVING_REQUEST: u8 = 250;
const STARVING_BATCH: u8 = 249;

const BATCH_KEYS_MAX: usize = 2500;
/// With its routes, the effects entry of a batch fits into a log entry of any release.
const BATCH_BYTES_MAX: usize = UNSTAGED_BYTES_MAX - (64 << 10);

/// Whether an entry is a request for the leader's evaluation.
#[inline]
pub(in crate::kv) fn is_evaluated(entry: &[u8]) -> bool {
    matches!(entry.get(1), Some(&(REQUEST | STARVING_BATCH..=BATCH_REQUEST)))
}

/// The limit on the keys of a request across slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyLimit {
    /// The most distinct keys that it may copy from other groups.
    pub(crate) copied: usize,
    /// The most keys that its effects entry may name, counting repetitions.
    pub(crate) named: usize,
}

impl KeyLimit {
    pub(crate) const REFUSAL: &str = "ERR the request may use 100000 keys across groups, and \
        name 400000 across slots; nothing was changed. Give the keys one hash tag";
}

/// A script call, or a transaction with script calls, possibly under `FLARE.ONCE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    /// Identifies the client's command, and seeds its random numbers.
    pub(crate) id: u64,
    pub(crate) entry: &'a [u8],
    /// Its calls were sent separately. It has low limits, past which they run one at a time.
    pub(crate) is_batch: bool,
    /// It keeps having conflicts. If the leader finds its keys locked, it reports them as missing.
    pub(crate) is_starving: bool,
}

impl<'a> Request<'a> {
    pub(super) fn envelope(&self) -> Envelope<'a> {
        Envelope::of_entry(self.entry)
    }

    pub(crate) fn key_limit(&self) -> KeyLimit {
        let copied = if self.is_batch { BATCH_KEYS_MAX } else { KEYS_MAX };
        KeyLimit { copied, named: 4 * copied }
    }

    /// The size limit of its effects entry.
    pub(super) fn effects_bytes_max(&self) -> usize {
        if self.is_batch { BATCH_BYTES_MAX } else { COMMAND_BYTES_MAX }
    }

    /// Encodes the request for the leader of the slot of `first_key`.
    pub(crate) fn encode(&self, first_key: &[u8]) -> Bytes {
        let operation = match (self.is_batch, self.is_starving) {
            (false, false) => REQUEST,
            (true, false) => BATCH_REQUEST,
            (false, true) => STARVING_REQUEST,
            (true, true) => STARVING_BATCH,
        };
        encode(operation, 0, &[Fixed(self.id as i64), Prefixed(first_key), Raw(self.entry)])
    }

    /// Returns the request and its first key.
    pub(in crate::kv) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (operation, _, operands) = header(bytes).filter(|_| is_evaluated(bytes))?;
        let is_batch = matches!(operation, BATCH_REQUEST | STARVING_BATCH);
        let is_starving = matches!(operation, STARVING_REQUEST | STARVING_BATCH);
        let mut reader = Reader(operands);
        let (id, first_key) = (reader.u64()?, reader.bytes()?);
        Some((Self { id, entry: reader.rest(), is_batch, is_starving }, first_key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_a_starving_request_does_not_change() {
        for (is_batch, operation) in [(false, "fa"), (true, "f9")] {
            let bytes = Request { id: 9, entry: b"e", is_batch, is_starving: true }.encode(b"k");
            let expected = format!("01{operation}00000000000000000900000000000000016b65");
            assert_eq!(hex::encode(&bytes), expected);
            let (decoded, _) = Request::decode(&bytes).unwrap();
            assert_eq!((decoded.is_batch, decoded.is_starving), (is_batch, true));
        }
    }
}
