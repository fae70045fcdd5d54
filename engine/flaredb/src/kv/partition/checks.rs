//! Lets a script commit although a key has changed, if its commands still have the same answers.
//!
//! The script would then have done the same. So a pop does not conflict with a push at the other
//! end, nor a write to a hash field with one to another field.
//!
//! A *check* takes the place of a watched key's version in a distributed transaction. It is the
//! byte below, the version, and a list of steps, each followed by the hash of its answer (8 bytes).

use std::collections::BTreeMap;

use super::Partition;
use super::keys::Keys;
use super::transaction::ABSENT;
use crate::kv::format::codec::{Reader, put_bytes};
use crate::kv::format::entry::Step;
use crate::kv::format::hash;
use crate::plant::ScriptPlant;

const CHECK: u8 = 0x86;
/// The size of the steps of one key.
const STEP_BYTES_MAX: usize = 16 << 10;

/// Whether the version of a watched key is a check.
pub(in crate::kv) fn is_check(version: &[u8]) -> bool {
    version.len() > ABSENT.len() && version[0] == CHECK
}

fn digest(answer: &[u8]) -> [u8; 8] {
    hash(0, answer).to_le_bytes()
}

/// The encoded steps and answers of each key. `None` if only its version will do.
#[derive(Debug, Default)]
pub(in crate::kv) struct Checks(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl Checks {
    /// Adds a command whose effect on any value is that of its step in the effects entry.
    pub(in crate::kv) fn add(&mut self, step: Step<'_>, answer: &[u8]) {
        let (Step::Write(bytes) | Step::Read(bytes) | Step::Known(bytes)) = step;
        let Some(key) = only_key(Keys::of(step)).filter(|_| bytes.len() <= STEP_BYTES_MAX) else {
            return self.exclude(Keys::of(step));
        };
        let steps = self.0.entry(key.to_vec()).or_insert_with(|| Some(Vec::new()));
        if let Some(steps) = steps {
            put_bytes(steps, &step.encode());
            put_bytes(steps, &digest(answer));
        }
        steps.take_if(|steps| steps.len() > STEP_BYTES_MAX);
    }

    /// Makes any change of these keys a conflict.
    pub(in crate::kv) fn exclude(&mut self, keys: Keys<'_>) {
        keys.for_each(&mut |key| _ = self.0.insert(key.to_vec(), None));
    }

    /// Encodes the check of a key, if it has one.
    pub(in crate::kv) fn encode(&self, key: &[u8], version: &[u8]) -> Option<Vec<u8>> {
        Some([&[CHECK][..], version, self.0.get(key)?.as_ref()?].concat())
    }
}

fn only_key(keys: Keys<'_>) -> Option<&[u8]> {
    let (first, mut is_only) = (keys.first()?, true);
    keys.for_each(&mut |key| is_only &= key == first);
    is_only.then_some(first)
}

impl Partition {
    /// Returns whether a key passes a check. Leaves the partition unchanged.
    pub(in crate::kv) fn passes_check(&mut self, key: &[u8], check: &[u8]) -> bool {
        let Some((version, steps)) = check.split_at_checked(1 + ABSENT.len()) else { return false };
        if version[1..] == self.version(key) {
            return true;
        }
        let Some(steps) = Reader(steps).list() else { return false };
        let (savepoint, mut answer) = (self.begin_speculation(), Vec::new());
        let passes = steps.pairs().all(|(step, expected)| {
            answer.clear();
            match Step::decode(step).filter(|step| only_key(Keys::of(*step)) == Some(key)) {
                Some(Step::Read(query)) => self.answer_now(query, &mut answer),
                Some(Step::Write(entry)) => self.write_speculatively(entry, &mut answer),
                _ => return false,
            }
            digest(&answer) == expected || ScriptPlant::AnswersNotCompared.is_enabled()
        });
        self.roll_back(savepoint);
        passes
    }
}
