//! The keys and the value that both systems hold.

use std::net::SocketAddr;

use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::random::incompressible;
use crate::wait::in_parallel;

const MIB: f64 = (1 << 20) as f64;

pub(super) struct Dataset {
    /// The numbers of the bulk keys of each group. All groups have equally many.
    groups: Vec<Vec<u64>>,
    keys_per_group: u64,
    value: Vec<u8>,
}

impl Dataset {
    /// Divides `bytes` evenly among groups with these slot ranges.
    pub(super) fn new(slots: &[(usize, usize)], bytes: u64, value_bytes: u64) -> Self {
        let keys_per_group = bytes.div_ceil(value_bytes).div_ceil(slots.len() as u64);
        let numbers = |&(first, last): &(usize, usize)| {
            let inside = (0u64..).filter(|&number| (first..=last).contains(&bulk_slot(number)));
            Vec::from_iter(inside.take(keys_per_group as usize))
        };
        let groups = slots.iter().map(numbers).collect();
        Self { groups, keys_per_group, value: incompressible(value_bytes as usize) }
    }

    /// Writes all keys, starting at the server `at`.
    pub(super) fn write_to(&self, at: SocketAddr) -> Result<(), BenchError> {
        in_parallel(&self.groups, |numbers| bulk_write(at, numbers, &self.value)).map(drop)
    }

    pub(super) fn keys(&self) -> u64 {
        self.keys_per_group * self.groups.len() as u64
    }

    pub(super) fn keys_per_group(&self) -> u64 {
        self.keys_per_group
    }

    /// Returns the number of keys in a slot range, both ends included.
    pub(super) fn keys_in(&self, (first, last): (usize, usize)) -> u64 {
        let numbers = self.groups.iter().flatten();
        numbers.filter(|&&number| (first..=last).contains(&bulk_slot(number))).count() as u64
    }

    /// Returns the size of the values of this many keys.
    pub(super) fn mib(&self, keys: u64) -> f64 {
        keys as f64 * self.value.len() as f64 / MIB
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_is_divided_evenly_among_the_groups() {
        let slots = [(0, 2047), (2048, 4095)];
        let dataset = Dataset::new(&slots, 1 << 20, 1024);
        assert_eq!(slots.map(|range| dataset.keys_in(range)), [512, 512]);
        assert_eq!(dataset.mib(dataset.keys()), 1.0);
    }
}
