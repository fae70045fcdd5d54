//! Labelled counters for the summary of a workload.

use std::fmt;

/// Defines the enum `Count`, and a public struct with one counter per variant.
macro_rules! counts {
    ($(#[$doc:meta])* $name:ident $($area:literal { $($count:ident $label:literal,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Count { $($($count,)*)* }

        /// The area and label of each [`Count`].
        const LABELS: &[(&str, &str)] = &[$($(($area, $label),)*)*];

        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name([u64; LABELS.len()]);

        impl Default for $name {
            fn default() -> Self {
                Self([0; LABELS.len()])
            }
        }

        impl $name {
            /// Returns the area, label and value of every count.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                LABELS.iter().zip(self.0).map(|((area, label), value)| (*area, *label, value))
            }

            /// Adds the counts of another run.
            pub fn merge(&mut self, other: &Self) {
                self.0.iter_mut().zip(other.0).for_each(|(sum, value)| *sum += value);
            }

            pub(super) fn add(&mut self, count: Count) {
                self.add_if(true, count);
            }

            pub(super) fn add_if(&mut self, condition: bool, count: Count) {
                self.0[count as usize] += u64::from(condition);
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $crate::counts::write_areas(f, &Vec::from_iter(self.iter()))
            }
        }
    };
}

pub(crate) use counts;

/// Writes one line per area.
pub(crate) fn write_areas(f: &mut fmt::Formatter<'_>, all: &[(&str, &str, u64)]) -> fmt::Result {
    for area in all.chunk_by(|a, b| a.0 == b.0) {
        let counts = area.iter().map(|(_, label, value)| format!("{value} {label}"));
        writeln!(f, "{:<12}{}", area[0].0, Vec::from_iter(counts).join(", "))?;
    }
    Ok(())
}
