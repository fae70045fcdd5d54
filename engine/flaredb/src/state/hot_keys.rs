//! Samples the keys of this node's clients, but only while someone is asking for the result.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use engine::Counter;

use super::Server;
use crate::sync::lock;

/// When a core has counted this many keys, it keeps only the top [`KEYS_MAX`] of each measure.
const TABLE_KEYS: usize = 1024;
/// The most keys in a result.
pub(crate) const KEYS_MAX: usize = 64;
/// For `status`, one command in this many is counted. It is prime, to cover any cycle of keys.
const STATUS_RATIO: u64 = 13;
/// `status` omits a key or group with fewer samples. A single one may be its only command.
const STATUS_SAMPLES_MIN: u64 = 3;
/// How long the sampling lasts after the last request for the result.
const STATUS_MS: u64 = 15_000;
/// The counts for `status` start again at this age.
const STATUS_WINDOW_MS: u64 = 4000;

/// The consumer of a sample. Each has its own sample.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// `/v1/state`.
    Status,
    /// HOTKEYS.
    Command,
}

/// The commands, their time in microseconds, and their bytes with the replies.
pub(crate) type Usage = [u64; 3];
pub(crate) const COMMANDS: usize = 0;
pub(crate) const MICROS: usize = 1;
pub(crate) const BYTES: usize = 2;

/// The name of a key, which may be shortened, and the slot of the whole key.
pub(crate) type SampledKey = (Vec<u8>, u16);

/// The estimated usage since a sample began.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) total: Usage,
    /// The commands by group number.
    pub(crate) groups: BTreeMap<u64, u64>,
    keys: BTreeMap<SampledKey, Usage>,
}

fn add(sum: &mut Usage, usage: Usage) {
    *sum = std::array::from_fn(|measure| sum[measure].saturating_add(usage[measure]));
}

impl Sample {
    /// Returns the keys in descending order of one measure.
    pub(crate) fn top(&self, measure: usize, count: usize) -> Vec<(&SampledKey, u64)> {
        let mut keys = Vec::from_iter(self.keys.iter().map(|(key, it)| (key, it[measure])));
        keys.sort_by_key(|(_, value)| Reverse(*value));
        keys.truncate(count);
        keys
    }

    /// Removes the keys and groups that `status` has sampled too rarely to estimate their rate.
    fn without_rare(mut self) -> Self {
        let commands_min = STATUS_SAMPLES_MIN * STATUS_RATIO;
        self.keys.retain(|_, usage| usage[COMMANDS] >= commands_min);
        self.groups.retain(|_, commands| *commands >= commands_min);
        self
    }

    fn add_key(&mut self, key: SampledKey, usage: Usage) {
        if let Some(sum) = self.keys.get_mut(&key) {
            return add(sum, usage);
        }
        if self.keys.len() >= TABLE_KEYS {
            let kept = [COMMANDS, MICROS, BYTES].into_iter().flat_map(|it| self.top(it, KEYS_MAX));
            self.keys = kept.map(|(key, _)| (key.clone(), self.keys[key])).collect();
        }
        self.keys.insert(key, usage);
    }
}

/// A core's part of a sample.
#[derive(Debug, Default)]
pub(super) struct CoreSamples {
    commands: Counter,
    /// With the slots that it covers; all if there are none.
    sample: Mutex<(Sample, Arc<BTreeSet<u16>>)>,
}

/// The options and the start of a run of HOTKEYS.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracking {
    pub(crate) measures: BTreeSet<usize>,
    pub(crate) count: usize,
    pub(crate) ratio: u64,
    pub(crate) slots: Arc<BTreeSet<u16>>,
    pub(crate) since_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct HotKeys {
    /// By purpose: when the sampling ends, and the number of commands of which one is counted.
    until_ms: [AtomicU64; 2],
    ratio: [AtomicU64; 2],
    status_since_ms: AtomicU64,
    tracking: Mutex<Option<Tracking>>,
}

impl Server {
    pub(crate) fn key_tracking(&self) -> MutexGuard<'_, Option<Tracking>> {
        lock(&self.hot_keys.tracking)
    }

    /// Discards a sample, and sets the options of the next.
    pub(crate) fn reset_key_sample(
        &self,
        purpose: Purpose,
        ratio: u64,
        slots: &Arc<BTreeSet<u16>>,
    ) {
        self.hot_keys.ratio[purpose as usize].store(ratio, Relaxed);
        for core in &self.cores {
            *lock(&core.key_samples[purpose as usize].sample) =
                (Sample::default(), Arc::clone(slots));
        }
    }

    pub(crate) fn sample_keys_until(&self, purpose: Purpose, unix_ms: u64) {
        self.hot_keys.until_ms[purpose as usize].store(unix_ms, Relaxed);
    }

    #[inline]
    pub(crate) fn key_sample_end(&self, purpose: Purpose) -> u64 {
        self.hot_keys.until_ms[purpose as usize].load(Relaxed)
    }

    /// Counts a command of `shard` if it is its turn. `describe` returns its keys and its usage.
    #[cold]
    pub(crate) fn sample_keys(
        &self,
        purpose: Purpose,
        shard: usize,
        describe: impl FnOnce() -> (BTreeSet<SampledKey>, Usage),
    ) {
        let core = &self.core(shard).key_samples[purpose as usize];
        let ratio = self.hot_keys.ratio[purpose as usize].load(Relaxed).max(1);
        core.commands.add(1);
        if !core.commands.read().is_multiple_of(ratio) {
            return;
        }
        let (keys, usage) = describe();
        let usage @ [commands, micros, bytes] = usage.map(|value| value.saturating_mul(ratio));
        let ((sample, slots), count) = (&mut *lock(&core.sample), keys.len() as u64);
        add(&mut sample.total, usage);
        for (name, slot) in
            keys.into_iter().filter(|(_, slot)| slots.is_empty() || slots.contains(slot))
        {
            let group = self.slot_table().group_of(slot).number();
            *sample.groups.entry(group).or_default() += commands;
            sample.add_key((name, slot), [commands, micros / count, bytes / count]);
        }
    }

    /// Returns the sample of all cores together.
    pub(crate) fn key_sample(&self, purpose: Purpose) -> Sample {
        let mut all = Sample::default();
        for core in &self.cores {
            let (Sample { total, groups, keys }, _) =
                &*lock(&core.key_samples[purpose as usize].sample);
            add(&mut all.total, *total);
            groups
                .iter()
                .for_each(|(group, count)| *all.groups.entry(*group).or_default() += count);
            keys.iter().for_each(|(key, it)| add(all.keys.entry(key.clone()).or_default(), *it));
        }
        all
    }

    /// Returns the recent sample and its length in milliseconds, and keeps the sampling going. The
    /// first call finds it empty.
    pub(crate) fn status_sample(&self, unix_ms: u64) -> (Sample, u64) {
        let length = unix_ms.abs_diff(self.hot_keys.status_since_ms.load(Relaxed));
        let is_current = unix_ms < self.key_sample_end(Purpose::Status);
        let sample = if is_current { self.key_sample(Purpose::Status) } else { Sample::default() };
        if length >= STATUS_WINDOW_MS {
            self.hot_keys.status_since_ms.store(unix_ms, Relaxed);
            self.reset_key_sample(Purpose::Status, STATUS_RATIO, &Arc::default());
        }
        self.sample_keys_until(Purpose::Status, unix_ms + STATUS_MS);
        (sample.without_rare(), length.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stands_out_of_many_cold_ones_in_bounded_memory() {
        let mut sample = Sample::default();
        for number in 0..20_000_u32 {
            sample.add_key((number.to_le_bytes().to_vec(), 0), [1, 1, 10]);
            if number % 100 == 0 {
                sample.add_key((b"hot".to_vec(), 0), [1, 1, 1]);
            }
        }
        assert_eq!(sample.top(COMMANDS, 1), [(&(b"hot".to_vec(), 0), 200)]);
        assert!(sample.keys.len() <= TABLE_KEYS);
    }
}
