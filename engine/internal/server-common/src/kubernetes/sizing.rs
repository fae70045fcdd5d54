//! Derives a pod's settings and its volume from its CPUs and memory, by the rules of `SIZING.md`
//! and `ranges/OPERATIONS.md`. All sizes are in MiB.
//!
//! The *budget* is the setting that limits a node's data or cache.

use super::{MIB, ManifestOptions, Workload};

/// The smallest default volume.
pub(super) const STORAGE_MIB: u64 = 32 << 10;
/// Cores are given up before the budget falls below this.
const BUDGET_MIB_MIN: u64 = 64;
/// The default of `snapshot_log_bytes`.
const GROUP_LOG_MIB: u64 = 64;
/// A pod keeps two backups on its volume, and writes a third before it deletes one.
const BACKUPS_MAX: u64 = 3;

/// The rules by which a server uses memory and disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SizingRules {
    /// A core per CPU, and at most 40% of the memory for `memory_bytes_max`.
    FlareDb {
        /// The number of groups on a node.
        groups: u64,
    },
    /// One core, and at most 25% of the memory for `quota_bytes`.
    ChainFire,
    /// A core per two CPUs, and at most 25% of the memory for `cache_bytes`. The service and the
    /// database run beside the shards, and the kernel caches the database's files.
    Ranges,
}

impl SizingRules {
    fn cores_max(self, cpus: u64) -> u64 {
        match self {
            Self::FlareDb { .. } => cpus,
            Self::ChainFire => 1,
            Self::Ranges => cpus.div_ceil(2),
        }
    }

    /// Returns the number of groups that are held in memory, or `None` if the data is on disk.
    fn groups(self) -> Option<u64> {
        match self {
            Self::FlareDb { groups } => Some(groups.max(1)),
            Self::ChainFire => Some(1),
            Self::Ranges => None,
        }
    }

    /// Returns the largest budget with which `cores` fit into `memory`.
    fn budget(self, cores: u64, memory: u64) -> u64 {
        let percent = if matches!(self, Self::FlareDb { .. }) { 40 } else { 25 };
        let fitting = match self.groups() {
            // memory = 1.5 × budget + cores × (budget / groups + 256)
            Some(groups) => {
                memory.saturating_sub(256 * cores) * 2 * groups / (3 * groups + 2 * cores)
            }
            None => memory.saturating_sub(256 + 64 * cores.saturating_sub(4)),
        };
        fitting.min(memory * percent / 100)
    }

    /// Returns the disk space of a full node, or of an empty one if the budget is only a cache.
    fn disk(self, cores: u64, budget: u64) -> u64 {
        let Some(groups) = self.groups() else { return 450 * cores };
        let (group, log) = (budget.div_ceil(groups), budget.max(groups * GROUP_LOG_MIB));
        (2 + BACKUPS_MAX) * budget + 3 * log + cores * (group + 1280)
    }
}

/// The settings and the volume that fit a pod. Created by [`ManifestOptions::size`].
#[derive(Debug)]
pub struct Sizing {
    /// With `storage` set.
    options: ManifestOptions,
    cores: u64,
    budget_mib: u64,
    warnings: Vec<String>,
}

impl ManifestOptions {
    /// Applies a server's sizing rules. It gets fewer cores if the memory is too small for all.
    #[must_use]
    pub fn size(&self, rules: SizingRules) -> Sizing {
        let (memory, cores_max) = (self.memory_mib(), rules.cores_max(self.cpus.into()));
        let fits = |cores: &u64| rules.budget(*cores, memory) >= BUDGET_MIB_MIN;
        let cores = (1..=cores_max).rev().find(fits).unwrap_or(1);
        let budget_mib = rules.budget(cores, memory);
        let disk = rules.disk(cores, budget_mib).next_multiple_of(1024);
        let storage = self.storage.unwrap_or(disk.max(STORAGE_MIB).saturating_mul(MIB));

        let mut warnings = Vec::new();
        if cores < cores_max {
            warnings.push(format!(
                "{memory}MiB of memory is too little for {cores_max} cores, so `cores` is \
                 {cores}; raise --memory or lower --cpus"
            ));
        }
        if storage / MIB < disk {
            warnings.push(format!(
                "a volume of {}MiB can fill up, because a node of this size needs {}GiB; raise \
                 --storage or omit it",
                storage / MIB,
                disk / 1024
            ));
        }
        Sizing {
            options: Self { storage: Some(storage), ..self.clone() },
            cores,
            budget_mib,
            warnings,
        }
    }
}

impl Sizing {
    /// Returns the value for the setting `cores`.
    #[must_use]
    pub fn cores(&self) -> u64 {
        self.cores
    }

    /// Returns the value for the setting that [`SizingRules`] names, in MiB.
    #[must_use]
    pub fn budget_mib(&self) -> u64 {
        self.budget_mib
    }

    /// Returns a sentence for each flag that contradicts the rules.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Like [`ManifestOptions::render`], with the volume that the rules require.
    #[must_use]
    pub fn render(&self, workload: &Workload<'_>) -> String {
        self.options.render(workload)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::SizingRules::{ChainFire, FlareDb, Ranges};
    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: ManifestOptions,
    }

    #[test]
    fn cores_budget_and_volume_follow_the_rules() {
        let flaredb = FlareDb { groups: 12 };
        // The cores, the budget in MiB, the volume in GiB, and the number of warnings.
        for (rules, flags, expected) in [
            (flaredb, "", (2, 1638, 32, 0)),
            (flaredb, "--memory 64GiB", (2, 26214, 212, 0)),
            (flaredb, "--memory 64GiB --storage 32GiB", (2, 26214, 32, 1)),
            (flaredb, "--memory 64GiB --cpus 32", (32, 13762, 184, 0)),
            (flaredb, "--memory 1GiB --cpus 8", (3, 146, 32, 1)),
            (flaredb, "--memory 512MiB", (1, 161, 32, 1)),
            (ChainFire, "", (1, 1024, 32, 0)),
            (ChainFire, "--memory 64GiB", (1, 16384, 146, 0)),
            (ChainFire, "--memory 512MiB --cpus 8", (1, 102, 32, 0)),
            (Ranges, "", (1, 1024, 32, 0)),
            (Ranges, "--memory 1GiB --cpus 64", (15, 64, 32, 1)),
            (Ranges, "--cpus 8 --storage 1GiB", (4, 1024, 1, 1)),
        ] {
            let line = format!("generate --image db {flags}");
            let Sizing { options, cores, budget_mib, warnings } =
                Flags::parse_from(line.split_whitespace()).options.size(rules);
            let found = (cores, budget_mib, options.storage.unwrap() >> 30, warnings.len());
            assert_eq!(found, expected, "{rules:?} {flags}");
        }
    }
}
