//! The settings of automatic placement.

use autopilot::Record;
use flaredb_settings::values::any_format::{boolean, millis, number, size};
use serde::{Deserialize, Serialize};

/// When ranges are split, merged and moved.
///
/// A cluster stores the configured settings at its first start. Change them afterwards with
/// [`Admin::set_placement`](crate::Admin::set_placement).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Placement {
    /// Whether new changes start. Running ones always finish. Default: `true`.
    #[serde(deserialize_with = "boolean")]
    pub enabled: bool,
    /// A larger range is split. Zero for no limit. Default: 256 MiB.
    #[serde(deserialize_with = "size")]
    pub split_bytes: u64,
    /// A range with more operations per second is split. Zero for no limit. Default: 20,000.
    #[serde(deserialize_with = "number")]
    pub split_ops: u64,
    /// A smaller range is merged into its left neighbour. At most a quarter of `split_bytes`; zero
    /// disables merges. Default: 16 MiB.
    #[serde(deserialize_with = "size")]
    pub merge_bytes: u64,
    /// Merges leave at least this many ranges. While there are fewer, ranges split at four times
    /// `merge_bytes`. Default: zero, which stands for two per core of the cluster.
    #[serde(deserialize_with = "number")]
    pub min_ranges: u64,
    /// How long a node may be absent before its replicas are replaced, in milliseconds. Less than
    /// 3 seconds counts as that. Default: 5 minutes.
    #[serde(deserialize_with = "millis")]
    pub grace_ms: u64,
    /// How long a range must be unchanged before it is split or merged, in milliseconds. A range
    /// above `split_bytes` does not wait. Default: 10 seconds.
    #[serde(deserialize_with = "millis")]
    pub cooldown_ms: u64,
    /// Balancing starts when a node holds this much more than another, and stops at half of it.
    /// From 2 to 1000. Default: 20.
    #[serde(deserialize_with = "number")]
    pub tolerance_percent: u64,
}

impl Default for Placement {
    fn default() -> Self {
        Self {
            enabled: true,
            split_bytes: 256 << 20,
            split_ops: 20_000,
            merge_bytes: 16 << 20,
            min_ranges: 0,
            grace_ms: 300_000,
            cooldown_ms: 10_000,
            tolerance_percent: 20,
        }
    }
}

impl Placement {
    /// Rejects settings under which placement would undo its own changes.
    ///
    /// # Errors
    /// The name of the setting, and its allowed values.
    pub fn validate(&self) -> Result<(), String> {
        self.first_record().policy.check(["tolerance_percent", "merge_bytes", "split_bytes"])
    }

    /// Returns the settings that a record holds.
    #[doc(hidden)]
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let policy = &record.policy;
        Self {
            enabled: record.enabled,
            split_bytes: policy.split_bytes,
            split_ops: policy.split_ops,
            merge_bytes: policy.merge_bytes,
            min_ranges: policy.min_groups,
            grace_ms: policy.grace_ms,
            cooldown_ms: policy.cooldown_ms,
            tolerance_percent: policy.tolerance_percent,
        }
    }

    /// Replaces the settings that a record holds.
    #[doc(hidden)]
    pub fn apply_to(&self, record: &mut Record) {
        record.enabled = self.enabled;
        let policy = &mut record.policy;
        policy.split_bytes = self.split_bytes;
        policy.split_ops = self.split_ops;
        policy.merge_bytes = self.merge_bytes;
        policy.min_groups = self.min_ranges;
        policy.grace_ms = self.grace_ms;
        policy.cooldown_ms = self.cooldown_ms;
        policy.tolerance_percent = self.tolerance_percent;
    }

    pub(super) fn first_record(&self) -> Record {
        let mut record = Record::default();
        self.apply_to(&mut record);
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_survive_the_record_and_errors_name_them() {
        let placement = Placement { min_ranges: 7, ..Placement::default() };
        assert_eq!(Placement::of(&placement.first_record()), placement);
        assert_eq!(placement.validate(), Ok(()));
        let error = Placement { split_bytes: 9, ..placement }.validate().unwrap_err();
        assert!(error.contains("at most a quarter of split_bytes (9)"), "{error}");
    }
}
