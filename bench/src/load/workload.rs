//! Workloads and key distributions.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::wire::Op;
use crate::random::next_random;
use crate::report::format_number;

/// A workload and its concurrency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Shape {
    pub(crate) workload: Workload,
    pub(crate) clients: usize,
    /// Operations in flight per client.
    pub(crate) depth: usize,
    /// The total operations per second, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
}

impl Shape {
    pub(crate) const fn closed_loop(workload: Workload, clients: usize, depth: usize) -> Self {
        Self { workload, clients, depth, rate: None }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { workload, clients, depth, rate } = self;
        let s = if *clients == 1 { "" } else { "s" };
        write!(f, "{}, {clients} client{s}", workload.title())?;
        if *depth > 1 {
            write!(f, " × {depth}")?;
        }
        match rate {
            Some(rate) => write!(f, ", {}/s asked", format_number(*rate)),
            None => Ok(()),
        }
    }
}

/// The mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// Writes only.
    Set,
    /// Reads only, linearizable where the server supports it.
    Get,
    /// 50 % reads, 50 % writes.
    #[value(skip)]
    YcsbA,
    /// 95 % reads, 5 % writes.
    #[value(skip)]
    YcsbB,
    /// 95 % scans, 5 % inserts.
    #[value(skip)]
    YcsbE,
    /// Write every key once, and stop.
    #[value(skip)]
    Fill,
    /// One operation, repeated.
    #[value(skip)]
    #[serde(skip)]
    Only(Op),
}

/// The key distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    /// All keys are equally likely.
    Uniform,
    /// Zipfian, with exponent 0.99.
    Zipf,
    /// YCSB's scrambled Zipfian: ten billion ranks are hashed onto the keys, so the tail is
    /// heavier than that of `Zipf`.
    #[value(skip)]
    Scrambled,
}

const ZIPF_EXPONENT: f64 = 0.99;
/// Scatters the popular keys over the key space, and thus over the slots.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;

impl Workload {
    /// Its name in tables.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::YcsbA => "YCSB A",
            Self::YcsbB => "YCSB B",
            Self::YcsbE => "YCSB E",
            Self::Fill => "fill",
            Self::Only(op) => op.title(),
        }
    }

    /// Returns whether it reads keys, which must then exist.
    pub(crate) fn reads(self) -> bool {
        let is_ycsb = self.access() != Access::Uniform;
        is_ycsb || matches!(self, Self::Get | Self::Only(Op::Get | Op::GetPair))
    }

    /// Returns its default key distribution.
    pub(crate) fn access(self) -> Access {
        match self {
            Self::YcsbA | Self::YcsbB => Access::Zipf,
            Self::YcsbE => Access::Scrambled,
            _ => Access::Uniform,
        }
    }
}

/// Returns an endless sequence of key numbers below `keys`.
pub(crate) fn sample_keys(access: Access, keys: u64) -> impl Iterator<Item = u64> {
    let mut chooser = Chooser::new(Workload::Set, access, keys, (0, 1));
    std::iter::repeat_with(move || chooser.key())
}

/// Chooses the operations of all clients of a thread.
pub(super) struct Chooser {
    workload: Workload,
    access: Access,
    random: u64,
    keys: u64,
    /// This thread's next unwritten key, and the stride to the one after it.
    next: u64,
    step: u64,
    /// The cumulative probability of each popularity rank.
    zipf_cdf: Vec<f64>,
}

impl Chooser {
    pub(super) fn new(
        workload: Workload,
        access: Access,
        keys: u64,
        (thread, threads): (u64, u64),
    ) -> Self {
        let mut zipf_cdf = Vec::new();
        if access == Access::Zipf {
            let mut sum = 0.0;
            zipf_cdf.extend((1..=keys).map(|rank| {
                sum += (rank as f64).powf(-ZIPF_EXPONENT);
                sum
            }));
            zipf_cdf.iter_mut().for_each(|share| *share /= sum);
        }
        let random = SCATTER ^ (thread + 1);
        Self { workload, access, random, keys, next: thread, step: threads, zipf_cdf }
    }

    /// Returns the next operation and key, or `None` once the workload is exhausted.
    pub(super) fn choose(&mut self) -> Option<(Op, u64)> {
        let percent = self.random() % 100;
        let choice = match self.workload {
            Workload::Fill if self.next >= self.keys => return None,
            Workload::Fill => (Op::Set, self.new_key()),
            Workload::Set => (Op::Set, self.key()),
            Workload::Only(op) => (op, self.key()),
            Workload::Get => (Op::Get, self.key()),
            Workload::YcsbA if percent < 50 => (Op::Set, self.key()),
            Workload::YcsbB if percent < 5 => (Op::Set, self.key()),
            Workload::YcsbE if percent < 5 => (Op::Insert, self.random() % self.keys),
            Workload::YcsbE => (Op::Scan, self.key()),
            Workload::YcsbA | Workload::YcsbB => (Op::Get, self.key()),
        };
        Some(choice)
    }

    fn random(&mut self) -> u64 {
        self.random = next_random(self.random);
        self.random >> 16
    }

    fn new_key(&mut self) -> u64 {
        self.next += self.step;
        self.next - self.step
    }

    pub(super) fn key(&mut self) -> u64 {
        match self.access {
            Access::Zipf => self.rank().wrapping_mul(SCATTER) % self.keys.max(1),
            Access::Scrambled => fnv1a(scrambled_rank(self.fraction())) % self.keys.max(1),
            Access::Uniform => self.random() % self.keys.max(1),
        }
    }

    /// Draws a popularity rank; 0 is the most popular.
    fn rank(&mut self) -> u64 {
        let at = self.fraction();
        self.zipf_cdf.partition_point(|share| *share <= at) as u64
    }

    /// Draws a uniform number below 1.
    fn fraction(&mut self) -> f64 {
        (self.random() % (1 << 40)) as f64 / (1_u64 << 40) as f64
    }
}

/// Returns the rank at a quantile of [`Access::Scrambled`]. The first two ranks have their exact
/// weights, and the others follow the integral of the weights.
fn scrambled_rank(quantile: f64) -> u64 {
    const RANKS: f64 = 1e10;
    const TOTAL_WEIGHT: f64 = 26.469;
    let (weight, first_two) = (quantile * TOTAL_WEIGHT, 1.0 + 0.5_f64.powf(ZIPF_EXPONENT));
    if weight < first_two {
        return weight as u64;
    }
    let power = 1.0 - ZIPF_EXPONENT;
    let (low, high) = (2_f64.powf(power), RANKS.powf(power));
    let share = (weight - first_two) / (TOTAL_WEIGHT - first_two);
    (low + share * (high - low)).powf(1.0 / power) as u64
}

fn fnv1a(number: u64) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    number.to_le_bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(workload: Workload, access: Access, operations: usize) -> Vec<(Op, u64)> {
        let mut chooser = Chooser::new(workload, access, 1_000, (0, 1));
        (0..operations).map_while(|_| chooser.choose()).collect()
    }

    fn writes(all: &[(Op, u64)]) -> f64 {
        all.iter().filter(|(op, _)| matches!(op, Op::Set | Op::Insert)).count() as f64
            / all.len() as f64
    }

    #[test]
    fn shares_are_those_of_the_workloads() {
        for (workload, share) in [
            (Workload::Set, 1.0),
            (Workload::Get, 0.0),
            (Workload::YcsbA, 0.5),
            (Workload::YcsbB, 0.05),
            (Workload::YcsbE, 0.05),
        ] {
            let found = writes(&chosen(workload, workload.access(), 40_000));
            assert!((found - share).abs() < 0.02, "{workload:?}: {found}");
        }
    }

    #[test]
    fn some_keys_are_popular() {
        let most = |access| {
            let mut counts = vec![0_u32; 1_000];
            chosen(Workload::Get, access, 40_000)
                .iter()
                .for_each(|(_, key)| counts[*key as usize] += 1);
            f64::from(counts.into_iter().max().unwrap()) / 40_000.0
        };
        assert!(most(Access::Uniform) < 0.01);
        assert!((0.1..0.2).contains(&most(Access::Zipf)), "{}", most(Access::Zipf));
        assert!((0.034..0.044).contains(&most(Access::Scrambled)));
    }

    #[test]
    fn filling_writes_every_key_once() {
        let keys = chosen(Workload::Fill, Access::Uniform, 2_000);
        assert!(keys.into_iter().eq((0..1_000).map(|key| (Op::Set, key))));
    }
}
