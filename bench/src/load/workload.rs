//! Workloads and key distributions.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::wire::Op;
use crate::random::next_random;
use crate::report::shown;

/// One kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Shape {
    /// What clients do.
    pub(crate) workload: Workload,
    /// How many there are.
    pub(crate) clients: usize,
    /// Operations that each of them has under way.
    pub(crate) depth: usize,
    /// Operations per second of all together; none: as many as are answered.
    pub(crate) rate: Option<f64>,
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
            Some(rate) => write!(f, ", {}/s asked", shown(*rate)),
            None => Ok(()),
        }
    }
}

/// What clients do. The letters are the core workloads of YCSB; its E scans ranges, which a store
/// of hashed slots does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// Writes only.
    Set,
    /// Reads only, linearizable where the server supports it.
    Get,
    /// 50 % reads, 50 % writes.
    YcsbA,
    /// 95 % reads, 5 % writes.
    YcsbB,
    /// Reads only, with Zipfian keys by default.
    YcsbC,
    /// 95 % reads of recent keys, 5 % inserts.
    YcsbD,
    /// 50 % reads, 50 % read-modify-writes.
    YcsbF,
    /// Write every key once, and end.
    #[value(skip)]
    Fill,
    /// Atomic writes of two keys.
    #[value(skip)]
    Mset,
    /// Atomic reads of two keys.
    #[value(skip)]
    Mget,
    /// MULTI, an INCR of each of two keys, and EXEC.
    #[value(skip)]
    Exec,
    /// LPUSH of one element.
    #[value(skip)]
    Lpush,
    /// SADD of one new member.
    #[value(skip)]
    Sadd,
    /// ZADD of one new member.
    #[value(skip)]
    Zadd,
    /// INCR.
    #[value(skip)]
    Incr,
    /// Atomic writes of ten keys.
    #[value(skip)]
    MsetTen,
    /// A script that increments two keys.
    #[value(skip)]
    Script,
    /// The same, with both keys in one slot.
    #[value(skip)]
    TaggedScript,
    /// SET, then GET of the same key.
    #[value(skip)]
    SetGet,
    /// MULTI, INCR, EXPIRE and EXEC on one key.
    #[value(skip)]
    RateLimit,
}

/// Which keys are popular.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Access {
    /// All keys are equally likely.
    Uniform,
    /// Zipfian, with exponent 0.99.
    Zipf,
    /// One key gets half of the operations.
    Hot,
}

const ZIPF_EXPONENT: f64 = 0.99;
/// Spreads popular keys over all of them, and so over the slots.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;

impl Workload {
    /// Its name in tables.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::YcsbA => "YCSB A",
            Self::YcsbB => "YCSB B",
            Self::YcsbC => "YCSB C",
            Self::YcsbD => "YCSB D",
            Self::YcsbF => "YCSB F",
            Self::Fill => "fill",
            Self::Mset => "MSET",
            Self::Mget => "MGET",
            Self::Exec => "MULTI/EXEC",
            Self::Lpush => "LPUSH",
            Self::Sadd => "SADD",
            Self::Zadd => "ZADD",
            Self::Incr => "INCR",
            Self::MsetTen => "MSET of 10",
            Self::Script => "script",
            Self::TaggedScript => "script in one slot",
            Self::SetGet => "SET and GET",
            Self::RateLimit => "INCR and EXPIRE",
        }
    }

    /// Whether it reads: the keys must be there then.
    pub(crate) fn reads(self) -> bool {
        let is_ycsb = self.access() == Access::Zipf;
        is_ycsb || matches!(self, Self::Get | Self::Mget)
    }

    /// Whether operations follow from the answers to earlier ones: then one is under way at a time.
    pub(crate) fn waits(self) -> bool {
        matches!(self, Self::YcsbD | Self::YcsbF)
    }

    /// How keys are chosen if nobody says so.
    pub(crate) fn access(self) -> Access {
        match self {
            Self::YcsbA | Self::YcsbB | Self::YcsbC | Self::YcsbD | Self::YcsbF => Access::Zipf,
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
    /// Keys that there are.
    keys: u64,
    /// The next key that nobody has written yet, and how far it is to the one after it.
    next: u64,
    step: u64,
    /// How likely one of the so many most popular keys is.
    popular: Vec<f64>,
}

impl Chooser {
    pub(super) fn new(
        workload: Workload,
        access: Access,
        keys: u64,
        (thread, threads): (u64, u64),
    ) -> Self {
        let mut popular = Vec::new();
        if access == Access::Zipf {
            let mut sum = 0.0;
            popular.extend((1..=keys).map(|rank| {
                sum += (rank as f64).powf(-ZIPF_EXPONENT);
                sum
            }));
            popular.iter_mut().for_each(|share| *share /= sum);
        }
        let next = if workload == Workload::Fill { thread } else { keys + thread };
        let random = SCATTER ^ (thread + 1);
        Self { workload, access, random, keys, next, step: threads, popular }
    }

    /// The next operation of a client; none when it has nothing left to do. `again` is the key that
    /// it is going to write next, if there is one.
    pub(super) fn choose(&mut self, again: &mut Option<u64>) -> Option<(Op, u64)> {
        if let Some(key) = again.take() {
            return Some((Op::Set, key));
        }
        let percent = self.random() % 100;
        let choice = match self.workload {
            Workload::Fill if self.next >= self.keys => return None,
            Workload::Fill => (Op::Set, self.fresh()),
            Workload::Set => (Op::Set, self.key()),
            Workload::Mset => (Op::SetPair, self.key()),
            Workload::Mget => (Op::GetPair, self.key()),
            Workload::Exec => (Op::IncrementPair, self.key()),
            Workload::Lpush => (Op::Lpush, self.key()),
            Workload::Sadd => (Op::Sadd, self.key()),
            Workload::Zadd => (Op::Zadd, self.key()),
            Workload::Incr => (Op::Increment, self.key()),
            Workload::MsetTen => (Op::SetTen, self.key()),
            Workload::Script => (Op::Script, self.key()),
            Workload::TaggedScript => (Op::TaggedScript, self.key()),
            Workload::SetGet => (Op::SetGet, self.key()),
            Workload::RateLimit => (Op::RateLimit, self.key()),
            Workload::Get | Workload::YcsbC => (Op::Get, self.key()),
            Workload::YcsbA if percent < 50 => (Op::Set, self.key()),
            Workload::YcsbB if percent < 5 => (Op::Set, self.key()),
            Workload::YcsbD if percent < 5 => (Op::Set, self.fresh()),
            Workload::YcsbD => (Op::Get, self.next.saturating_sub(self.step + self.rank())),
            Workload::YcsbF => {
                let key = self.key();
                *again = (percent < 50).then_some(key);
                (Op::Get, key)
            }
            Workload::YcsbA | Workload::YcsbB => (Op::Get, self.key()),
        };
        Some(choice)
    }

    fn random(&mut self) -> u64 {
        self.random = next_random(self.random);
        self.random >> 16
    }

    fn fresh(&mut self) -> u64 {
        self.next += self.step;
        self.next - self.step
    }

    pub(super) fn key(&mut self) -> u64 {
        let even = self.random() % 2 == 0;
        match self.access {
            Access::Hot if even => 0,
            Access::Zipf => self.rank().wrapping_mul(SCATTER) % self.keys.max(1),
            Access::Uniform | Access::Hot => self.random() % self.keys.max(1),
        }
    }

    /// The place of a key in the order of popularity, from 0.
    fn rank(&mut self) -> u64 {
        let at = (self.random() % (1 << 40)) as f64 / (1_u64 << 40) as f64;
        self.popular.partition_point(|share| *share <= at) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(workload: Workload, access: Access, operations: usize) -> Vec<(Op, u64)> {
        let mut chooser = Chooser::new(workload, access, 1_000, (0, 1));
        let mut again = None;
        (0..operations).map_while(|_| chooser.choose(&mut again)).collect()
    }

    fn writes(all: &[(Op, u64)]) -> f64 {
        all.iter().filter(|(op, _)| *op == Op::Set).count() as f64 / all.len() as f64
    }

    #[test]
    fn shares_are_those_of_the_workloads() {
        for (workload, share) in [
            (Workload::Set, 1.0),
            (Workload::Get, 0.0),
            (Workload::YcsbA, 0.5),
            (Workload::YcsbB, 0.05),
            (Workload::YcsbC, 0.0),
            (Workload::YcsbD, 0.05),
            (Workload::YcsbF, 1.0 / 3.0),
        ] {
            let found = writes(&chosen(workload, workload.access(), 40_000));
            assert!((found - share).abs() < 0.02, "{workload:?}: {found}");
        }
    }

    #[test]
    fn a_write_of_f_follows_the_read_of_its_key() {
        let all = chosen(Workload::YcsbF, Access::Uniform, 400);
        for (at, (_, key)) in all.iter().enumerate().filter(|(_, (op, _))| *op == Op::Set) {
            assert!(all[..at].contains(&(Op::Get, *key)));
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
        assert!((0.48..0.52).contains(&most(Access::Hot)));
    }

    #[test]
    fn filling_writes_every_key_once() {
        let keys = chosen(Workload::Fill, Access::Uniform, 2_000);
        assert!(keys.into_iter().eq((0..1_000).map(|key| (Op::Set, key))));
    }
}
