//! Histograms of durations that one thread writes and anyone reads, without a lock.
//!
//! Buckets as in HDR histograms: each power of two is cut into sixteen, so a value is known to
//! about 6 %. Recording is an increment; histograms of several shards are added up when somebody
//! asks.

use std::time::Duration;

use super::counter::Counter;

/// Each power of two is cut into so many buckets, as a power of two.
const CUT: u32 = 4;
/// Beyond about an hour everything is in the last bucket: 2^42 ns.
const BUCKETS: usize = (42 - CUT as usize + 1) << CUT;

/// Durations counted by bucket.
#[derive(Debug)]
pub struct Histogram {
    counts: Box<[Counter]>,
    nanos: Counter,
}

impl Default for Histogram {
    fn default() -> Self {
        let mut counts = Vec::with_capacity(BUCKETS);
        counts.resize_with(BUCKETS, Counter::default);
        Self { counts: counts.into(), nanos: Counter::default() }
    }
}

/// The bucket of a number of nanoseconds.
fn bucket(nanos: u64) -> usize {
    let high = (nanos | 1 << CUT).ilog2() - CUT;
    let place = (u64::from(high) << CUT) + (nanos >> high);
    (place as usize).min(BUCKETS - 1)
}

/// The smallest number that lies beyond a bucket.
fn end(bucket: usize) -> u64 {
    let (high, low) = (bucket >> CUT, bucket as u64 & ((1 << CUT) - 1));
    if high == 0 { low + 1 } else { ((1 << CUT) + low + 1) << (high - 1) }
}

impl Histogram {
    /// Counts a duration. Only the owning shard calls it.
    pub fn record(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket(nanos)].add(1);
        self.nanos.add(nanos);
    }

    /// Adds what was counted so far to a sum of several.
    pub fn add_to(&self, sum: &mut Durations) {
        sum.counts.resize(BUCKETS, 0);
        for (count, counter) in sum.counts.iter_mut().zip(&self.counts) {
            *count += counter.read();
        }
        sum.nanos = sum.nanos.wrapping_add(self.nanos.read());
    }
}

/// What one or several histograms held when they were looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: Vec<u64>,
    nanos: u64,
}

impl Durations {
    /// What was counted since `earlier`, which was an earlier look at the same.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        for (count, before) in self.counts.iter_mut().zip(&earlier.counts) {
            *count = count.saturating_sub(*before);
        }
        self.nanos = self.nanos.wrapping_sub(earlier.nanos);
        self
    }

    /// How many were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Their sum.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanos)
    }

    /// How many were shorter than this, to the exactness of the buckets.
    #[must_use]
    pub fn below(&self, limit: Duration) -> u64 {
        let limit = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
        let within = self.counts.iter().enumerate().filter(|(bucket, _)| end(*bucket) <= limit);
        within.map(|(_, count)| count).sum()
    }

    /// What this part of them, from 0 to 1, did not exceed; zero if none was counted.
    #[must_use]
    pub fn quantile(&self, part: f64) -> Duration {
        let wanted = ((self.count() as f64 * part).ceil() as u64).max(1);
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return Duration::from_nanos(end(bucket) - 1);
            }
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_lies_in_a_bucket_that_is_narrow() {
        for nanos in (0..5000).chain((10..42).flat_map(|p| [(1 << p) - 1, 1 << p, (1 << p) + 1])) {
            let bucket = bucket(nanos);
            let begin = bucket.checked_sub(1).map_or(0, end);
            assert!((begin..end(bucket)).contains(&nanos), "{nanos} in {begin}..{}", end(bucket));
            assert!(end(bucket) - begin <= 1 + nanos / 16, "{nanos}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn sums_of_several_know_their_quantiles() {
        let (one, two) = (Histogram::default(), Histogram::default());
        for micros in 1..=500 {
            one.record(Duration::from_micros(micros));
            two.record(Duration::from_micros(500 + micros));
        }
        let mut sum = Durations::default();
        assert_eq!((sum.count(), sum.quantile(0.5)), (0, Duration::ZERO));
        one.add_to(&mut sum);
        two.add_to(&mut sum);
        assert_eq!(sum.count(), 1000);
        assert_eq!(sum.sum(), Duration::from_micros(500 * 1001));
        for (part, micros) in [(0.5, 500), (0.99, 990), (1.0, 1000)] {
            let found = sum.quantile(part).as_micros();
            assert!((micros..=micros * 17 / 16).contains(&found), "{part}: {found}");
        }
        let earlier = sum.clone();
        one.record(Duration::from_micros(7));
        one.add_to(&mut sum);
        two.add_to(&mut sum);
        assert_eq!(sum.clone().since(&earlier).count(), 1001);
        sum = earlier;
        let below = sum.below(Duration::from_micros(250));
        assert!((230..=250).contains(&below), "{below}");
    }
}
