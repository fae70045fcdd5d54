//! Collects the nodes' reports on their scheduled backups, which `ranges-server` takes.

use std::collections::BTreeMap;
use std::time::Instant;

use engine::internal::procedure::{Request, Transport as _};
use flaredb_settings::text::printable;
use serde::{Deserialize, Serialize};

use super::Admin;
use crate::registry::BackupReport;
use crate::wire::{self, Query};

/// The newest scheduled backup on the nodes that reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastBackup {
    /// The node that has it.
    pub node: u64,
    /// The time since its start.
    pub age_seconds: u64,
    /// Its directory on that node's machine.
    pub directory: String,
}

impl LastBackup {
    /// Returns the newest backup in the reports of all nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn of(reports: &BTreeMap<u64, BackupReport>) -> Option<Self> {
        let newest = reports.iter().filter_map(|(node, it)| Some((it.newest.clone()?, *node)));
        let ((age, directory), node) = newest.min()?;
        Some(Self { node, age_seconds: age.as_secs(), directory })
    }
}

impl Admin {
    /// Replaces this node's report.
    #[doc(hidden)]
    pub fn publish_backups(&self, report: BackupReport) {
        self.registry.backups().publish(report);
    }

    /// Returns the report of this node, and of each other that replies. That needs no quorum, but
    /// a replica on the other node. A node without a schedule, or of release 0.1.4, has none.
    #[doc(hidden)]
    #[must_use]
    pub fn backup_reports(&self) -> BTreeMap<u64, BackupReport> {
        let (view, query) = (self.client.view(), Query::Backups.encode());
        let (nodes, groups) = (view.nodes(), view.groups());
        let others = nodes.iter().map(|node| node.id);
        let others = others.filter(|node| *node != view.node() && self.is_running(*node));
        let asked = Vec::from_iter(others.filter_map(|node| {
            let group = groups.iter().find(|group| group.replicas.contains(&node))?.id;
            Some((node.0, self.client.ask(Request::read_on(node, group, query.clone()))))
        }));
        let deadline = Instant::now() + self.reply_timeout();
        let replies = asked.into_iter().filter_map(|(node, pending)| {
            let timeout = deadline.saturating_duration_since(Instant::now());
            Some((node, wire::decode(&self.await_reply(pending, timeout).ok()?)?))
        });
        let all = replies.chain([(view.node().0, self.registry.backups().report())]);
        all.filter_map(|(node, report)| Some((node, report?))).collect()
    }
}

/// Returns a warning if there is no recent backup, and one for each node whose own have failed. The
/// others take such a node's turns, so it may be the survivor without a backup.
pub(super) fn warnings(reports: &BTreeMap<u64, BackupReport>) -> impl Iterator<Item = String> {
    let failures = reports.iter().filter_map(|(node, report)| {
        let cause = printable(report.failure.as_ref()?);
        Some(format!("the last scheduled backup of node {node} has failed: {cause}"))
    });
    overdue_warning(reports).into_iter().chain(failures)
}

/// Returns a warning if backups are scheduled, and there is no recent one.
fn overdue_warning(reports: &BTreeMap<u64, BackupReport>) -> Option<String> {
    let interval = reports.values().map(|report| report.interval).min()?.as_secs();
    let fault = match LastBackup::of(reports).map(|last| last.age_seconds) {
        None => "no running node has a scheduled backup".to_owned(),
        Some(age) if age / 2 > interval => {
            format!("the last scheduled backup is {age} s old, and their interval is {interval} s")
        }
        Some(_) => return None,
    };
    let remedy = match reports.values().any(|report| report.takes_turns) {
        true => "if that lasts, the nodes' logs have the cause",
        false => "none of `backup_nodes` runs, so remove that setting",
    };
    Some(format!("{fault}; {remedy}"))
}
