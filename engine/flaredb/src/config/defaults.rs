//! The defaults that depend on the data directory or on the machine.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::table::Values;
use super::{Config, Origin};

/// An empty file in each data directory that has been self-healing since its first start. Those
/// of 0.1.4 and earlier lack it, and keep the defaults that they began with.
const SELF_HEALING_FILE: &str = "SELF_HEALING";

fn is_self_healing(data: &Path) -> bool {
    let is_new = engine::key_groups_of(data).is_none();
    is_new || data.join(SELF_HEALING_FILE).exists()
}

/// Leaves repair off in a data directory that began without it.
pub(super) fn keep_earlier(
    data: &Path,
    values: &mut Values,
    origins: &mut BTreeMap<&'static str, Origin>,
) {
    if origins["on_wal_corruption"] == Origin::Default && !is_self_healing(data) {
        values.on_wal_corruption = "fail".into();
        origins.insert("on_wal_corruption", Origin::Folder);
    }
}

impl Config {
    /// Whether the data directory has the defaults of a new one. Ask before the node starts.
    pub(crate) fn is_self_healing(&self) -> bool {
        is_self_healing(&self.data)
    }

    /// Makes [`Self::is_self_healing`] hold at later starts. The node must have started.
    pub(crate) fn record_self_healing(&self) -> io::Result<()> {
        let path = self.data.join(SELF_HEALING_FILE);
        if path.exists() { Ok(()) } else { server_common::atomic_file::replace(&path, 0o600, &[]) }
    }

    /// Derives the memory limit from the cgroup's, unless it is set. The other half is for buffers,
    /// snapshots and free pages.
    pub(crate) fn with_cgroup_limit(mut self, nodes_in_process: u64) -> Self {
        let share = || Some(flaredb_settings::memory::cgroup_bytes()? / 2 / nodes_in_process);
        self.values.memory_bytes_max = self.values.memory_bytes_max.or_else(share);
        self
    }
}
