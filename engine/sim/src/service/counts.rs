//! The statistics of a simulated service.

use std::collections::BTreeMap;
use std::fmt;

/// How often each kind of event has happened in a [`Simulation`](crate::Simulation).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceCounts(BTreeMap<(&'static str, &'static str), u64>);

impl ServiceCounts {
    /// Returns the area, label and value of every count above zero.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        self.0.iter().map(|((area, label), value)| (*area, *label, *value))
    }

    /// Returns the count with this label, such as `"splits"` or `"merges"`.
    #[must_use]
    pub fn get(&self, label: &str) -> u64 {
        self.iter().filter(|count| count.1 == label).map(|count| count.2).sum()
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(area, label, value)| self.add(area, label, value));
    }

    pub(super) fn add(&mut self, area: &'static str, label: &'static str, value: u64) {
        if value > 0 {
            *self.0.entry((area, label)).or_default() += value;
        }
    }
}

impl fmt::Display for ServiceCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::counts::write_areas(f, &Vec::from_iter(self.iter()))
    }
}
