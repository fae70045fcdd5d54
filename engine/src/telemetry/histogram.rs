//! Lock-free latency histograms with a single writer.
//!
//! As in an HDR histogram, each power of two has 16 buckets, for a precision of about 6%. Recording
//! is an increment, and the histograms of several shards are merged on read.

use std::time::Duration;

use super::counter::Counter;

/// The base-2 logarithm of the buckets per power of two.
const CUT: u32 = 4;
/// Covers 2^42 ns, about 73 minutes. Larger values go into the last bucket.
const BUCKETS: usize = (42 - CUT as usize + 1) << CUT;

/// A histogram of durations. The owning shard writes it, and any thread may read it.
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

/// Returns the exclusive upper bound of a bucket.
fn end(bucket: usize) -> u64 {
    let (high, low) = (bucket >> CUT, bucket as u64 & ((1 << CUT) - 1));
    if high == 0 { low + 1 } else { ((1 << CUT) + low + 1) << (high - 1) }
}

impl Histogram {
    /// Records a duration. Only the owning shard may call it.
    pub fn record(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket(nanos)].add(1);
        self.nanos.add(nanos);
    }

    /// Adds the current counts to `sum`.
    pub fn add_to(&self, sum: &mut Durations) {
        sum.counts.resize(BUCKETS, 0);
        for (count, counter) in sum.counts.iter_mut().zip(&self.counts) {
            *count += counter.read();
        }
        sum.nanos = sum.nanos.wrapping_add(self.nanos.read());
    }
}

/// A point-in-time copy of one or more merged histograms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    counts: Vec<u64>,
    nanos: u64,
}

impl Durations {
    /// Returns the samples recorded since `earlier`, an older copy of the same histograms.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        for (count, before) in self.counts.iter_mut().zip(&earlier.counts) {
            *count = count.saturating_sub(*before);
        }
        self.nanos = self.nanos.wrapping_sub(earlier.nanos);
        self
    }

    /// Returns the number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the samples.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanos)
    }

    /// Returns the number of samples below `limit`, to bucket precision.
    #[must_use]
    pub fn below(&self, limit: Duration) -> u64 {
        let limit = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
        let within = self.counts.iter().enumerate().filter(|(bucket, _)| end(*bucket) <= limit);
        within.map(|(_, count)| count).sum()
    }

    /// Returns the quantile `part`, from 0 to 1, or zero if there are no samples.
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
