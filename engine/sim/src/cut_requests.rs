//! Encodes the requests of consistent cuts that the engine's API does not build.

use bytes::Bytes;
use engine::{Cut, GroupId, Op};

/// The kinds of requests in `FORMATS.md`.
const PIN_ALL: u64 = 2;
pub(crate) const PROBE: u64 = 3;
pub(crate) const PAUSE: u64 = 4;
pub(crate) const RESUME: u64 = 5;
pub(crate) const PIN: u64 = 6;

pub(crate) fn words(mut bytes: &[u8]) -> Vec<u64> {
    std::iter::from_fn(|| bytes::Buf::try_get_u64_le(&mut bytes).ok()).collect()
}

pub(crate) fn encode(words: &[u64]) -> Bytes {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// Returns the request that unpins the replicas of the cut in `reply`.
pub(crate) fn release_of_cut(reply: &[u8]) -> (GroupId, Op) {
    (Cut::request(0).0, Op::Read(encode(&[0, PIN_ALL, words(reply)[1], 0, 0])))
}
