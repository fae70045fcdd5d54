//! The records of `bench ycsb`: requests in no particular protocol, and the check of their replies.
//!
//! A value is a stamp that differs for each write, followed by incompressible bytes that depend on
//! its key. An inserted key is a loaded key with a suffix, so inserts spread over the key space.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use super::Plan;
use super::keys::key;
use super::wire::Op;
use super::workload::Chooser;
use crate::random::{incompressible, next_random};

/// The size of a value: YCSB's ten fields of 100 bytes.
pub(crate) const RECORD_BYTES: usize = 1_000;
const STAMP_BYTES: usize = size_of::<u64>();
const SCAN_RECORDS_MAX: u64 = 100;

/// The bytes from which values are cut. It is much larger than a database's compression block.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| incompressible(1 << 20));

/// A request whose reply is a list of keys with their values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Put { key: Vec<u8>, value: Vec<u8> },
    Get { key: Vec<u8> },
    Scan { start: Vec<u8>, end: Vec<u8>, limit: usize },
}

impl Request {
    /// Checks that `reply` has exactly the requested records, in order and with the right values.
    pub(crate) fn check<B: AsRef<[u8]>>(&self, reply: &[(B, B)]) -> Result<(), String> {
        let (start, count) = match self {
            Self::Put { key, .. } => (key, 0),
            Self::Get { key } => (key, 1),
            Self::Scan { start, limit, .. } => (start, *limit),
        };
        let wrong = |what| Err(format!("wrong reply for {}: {what}", start.escape_ascii()));
        if reply.len() != count {
            return wrong(format!("{} records instead of {count}", reply.len()));
        }
        let mut previous = None;
        for (key, value) in reply {
            let key = key.as_ref();
            if !previous.map_or(key == start, |previous| may_follow(previous, key)) {
                return wrong(format!("unexpected key {}", key.escape_ascii()));
            }
            if value.as_ref().get(STAMP_BYTES..) != Some(content(key)) {
                return wrong(format!("unexpected value of {}", key.escape_ascii()));
            }
            previous = Some(key);
        }
        Ok(())
    }
}

/// Returns whether `next` is above `previous`, with no loaded key between them.
fn may_follow(previous: &[u8], next: &[u8]) -> bool {
    previous < next && next <= &key(key_number(previous) + 1)[..]
}

/// Returns the number of a loaded key, or of the loaded key before an inserted one.
fn key_number(key: &[u8]) -> u64 {
    let digits = key.iter().skip("key:".len()).take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0')))
}

/// Returns the value of a key, without its stamp.
fn content(key: &[u8]) -> &'static [u8] {
    let offset = crc32c::crc32c(key) as usize % (CONTENT.len() - RECORD_BYTES);
    &CONTENT[offset..][..RECORD_BYTES - STAMP_BYTES]
}

/// Turns the operations of one client into requests.
#[derive(Debug)]
pub(super) struct Records {
    loaded: u64,
    random: u64,
}

impl Records {
    pub(super) fn new(loaded: u64) -> Self {
        // With a fixed seed, the inserts of a second round would be updates.
        Self { loaded, random: RandomState::new().hash_one(loaded) | 1 }
    }

    pub(super) fn request(&mut self, op: Op, chosen: &[u8]) -> Request {
        self.random = next_random(self.random);
        let stamp = self.random.to_be_bytes();
        let put = |key: Vec<u8>| Request::Put { value: [&stamp, content(&key)].concat(), key };
        match op {
            Op::Set => put(chosen.to_vec()),
            Op::Insert => put([chosen, b"+", &stamp].concat()),
            Op::Get => Request::Get { key: chosen.to_vec() },
            Op::Scan => {
                let first = key_number(chosen);
                let limit = (1 + self.random % SCAN_RECORDS_MAX).min(self.loaded - first);
                // etcd counts all keys up to the end, whatever the limit, so the end must be near.
                let end = key(first + limit).to_vec();
                Request::Scan { start: chosen.to_vec(), end, limit: limit as usize }
            }
            _ => unreachable!("no workload on records has {op:?}"),
        }
    }
}

/// Returns the first records in ascending order of key, as a fill writes them.
pub(crate) fn loaded_records(count: u64) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let mut records = Records::new(count);
    (0..count).map(move |number| match records.request(Op::Set, &key(number)) {
        Request::Put { key, value } => (key, value),
        _ => unreachable!("a set is a put"),
    })
}

/// Returns the requests of a plan, for a system without sockets.
pub(crate) fn requests(plan: &Plan) -> impl Iterator<Item = Request> + use<> {
    let mut chooser = Chooser::new(plan.shape.workload, plan.access, plan.keys.count(), (0, 1));
    let mut records = Records::new(plan.keys.count());
    let operations = std::iter::from_fn(move || chooser.choose());
    operations.map(move |(op, number)| records.request(op, &key(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(op: Op, number: u64) -> (Vec<u8>, Vec<u8>) {
        match Records::new(20).request(op, &key(number)) {
            Request::Put { key, value } => (key, value),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_scan_may_find_inserts_but_must_not_skip_repeat_or_confuse_records() {
        let scan = Request::Scan { start: key(9).to_vec(), end: key(12).to_vec(), limit: 3 };
        let loaded = |number| written(Op::Set, number);
        scan.check(&[9, 10, 11].map(loaded)).unwrap();
        scan.check(&[loaded(9), written(Op::Insert, 9), loaded(10)]).unwrap();
        for numbers in [[10, 11, 12], [9, 11, 12], [9, 10, 10]] {
            assert!(scan.check(&numbers.map(loaded)).is_err(), "{numbers:?}");
        }
        assert!(scan.check(&[9, 10].map(loaded)).is_err());
        assert!(scan.check(&[loaded(9), written(Op::Insert, 10), loaded(11)]).is_err());
        assert!(scan.check(&[loaded(9), loaded(10), (loaded(11).0, loaded(10).1)]).is_err());
    }
}
