//! Concurrent clients, fault injection, and a linearizability check of the clients' history.

pub(crate) mod explain;
pub(crate) mod history;
pub(crate) mod nemesis;
pub(crate) mod operator;
pub(crate) mod worker;

/// One of many independent streams of random numbers from the same seed.
#[derive(Debug)]
pub(crate) struct Rng(test_support::settings::Rng);

impl Rng {
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        let seed = seed ^ stream.wrapping_mul(0x2545_f491_4f6c_dd1d);
        let mut rng = test_support::settings::Rng::new(seed);
        rng.next_u64();
        Self(rng)
    }

    /// A number from 0 up to, but not including, `end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    /// Returns a random element.
    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}
