//! What a node tells the others about its scheduled backups.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::sync::lock;

/// The scheduled backups of one node. It has an age in place of a time, so that the nodes' clocks
/// need not agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The time between two backups of the cluster.
    pub interval: Duration,
    /// The age and the directory of the node's newest backup.
    pub newest: Option<(Duration, String)>,
    /// Whether the node takes backups at all.
    pub takes_turns: bool,
    /// Whether it is writing one.
    pub is_running: bool,
    /// The cause, if its last attempt has failed.
    pub failure: Option<String>,
}

/// The latest report of this node, with the time at which it was made.
#[derive(Debug, Default)]
pub(crate) struct LocalBackups(Mutex<Option<(BackupReport, Instant)>>);

impl LocalBackups {
    pub(crate) fn publish(&self, report: BackupReport) {
        *lock(&self.0) = Some((report, Instant::now()));
    }

    /// Returns `None` on a node without a schedule. The age grows also if the schedule hangs.
    pub(crate) fn report(&self) -> Option<BackupReport> {
        let (mut report, made_at) = lock(&self.0).clone()?;
        if let Some((age, _)) = &mut report.newest {
            *age += made_at.elapsed();
        }
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{self, Query};

    #[test]
    fn the_query_and_its_reply_are_stable() {
        let (interval, newest) = (Duration::from_secs(9), Some((Duration::new(5, 6), "d".into())));
        let report = BackupReport {
            interval,
            newest,
            takes_turns: true,
            is_running: false,
            failure: Some("f".into()),
        };
        assert_eq!(wire::encode(&Query::Backups), [27]);
        assert_eq!(wire::encode(&Some(report)), b"\x01\x09\x00\x01\x05\x06\x01d\x01\x00\x01\x01f");
    }
}
