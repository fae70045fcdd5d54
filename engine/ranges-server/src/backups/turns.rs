//! Decides which node takes the next scheduled backup. It performs no I/O.
//!
//! A backup is *due* once the newest on any running node is an interval old. The nodes then stand
//! in line, and the one whose own newest backup is oldest comes first. Each further node waits a
//! little longer, and so takes over from those that fail or hang. Nodes that disagree on the line
//! take one backup too many, and never one too few.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use ranges::bare::BackupReport;

/// The time that a node leaves to each one before it, unless the interval is shorter.
const HANDOVER: Duration = Duration::from_secs(60);
/// A node waits this long for a running backup, or for an interval if that is longer.
const RUNNING_WAIT: Duration = Duration::from_secs(3600);

/// Returns the time until a backup is due, which is zero if it is.
pub(super) fn until_due(interval: Duration, reports: &BTreeMap<u64, BackupReport>) -> Duration {
    interval.saturating_sub(reports.values().map(age).min().unwrap_or(Duration::MAX))
}

/// Returns for how long a backup must have been due before `node` takes it, or `None` for never.
pub(super) fn delay(node: u64, reports: &BTreeMap<u64, BackupReport>) -> Option<Duration> {
    let own = reports.get(&node).filter(|own| own.takes_turns)?;
    let is_ahead = |(other, report): &(&u64, &BackupReport)| {
        report.takes_turns && (Reverse(age(report)), **other) < (Reverse(age(own)), node)
    };
    let handovers = HANDOVER.min(own.interval) * reports.iter().filter(is_ahead).count() as u32;
    Some(match reports.values().any(|report| report.is_running) {
        true => handovers.saturating_add(RUNNING_WAIT.max(own.interval)),
        false => handovers,
    })
}

fn age(report: &BackupReport) -> Duration {
    report.newest.as_ref().map_or(Duration::MAX, |(age, _)| *age)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_hours(6);

    /// Takes the age of each node's newest backup, in hours.
    fn reports<const N: usize>(ages: [(u64, Option<u64>); N]) -> BTreeMap<u64, BackupReport> {
        let report = |hours: Option<u64>| BackupReport {
            interval: INTERVAL,
            newest: hours.map(|hours| (Duration::from_hours(hours), String::new())),
            takes_turns: true,
            is_running: false,
            failure: None,
        };
        ages.map(|(node, hours)| (node, report(hours))).into()
    }

    #[test]
    fn a_backup_is_due_an_interval_after_the_newest_on_a_running_node() {
        let due_in = |reports| until_due(INTERVAL, &reports).as_secs() / 3600;
        assert_eq!(due_in(reports([(1, Some(2)), (2, Some(8)), (3, None)])), 4);
        assert_eq!(due_in(reports([(2, Some(8)), (3, None)])), 0);
        assert_eq!(due_in(reports([(3, None)])), 0);
    }

    #[test]
    fn the_node_with_the_oldest_backup_goes_first_and_the_others_take_over() {
        let mut all = reports([(1, Some(6)), (2, Some(12)), (4, None), (5, None)]);
        let minutes = |all: &_| [1, 2, 4, 5].map(|node| Some(delay(node, all)?.as_secs() / 60));
        assert_eq!(minutes(&all), [3, 2, 0, 1].map(Some));
        all.get_mut(&4).unwrap().takes_turns = false;
        assert_eq!(minutes(&all), [Some(2), Some(1), None, Some(0)]);
        all.get_mut(&5).unwrap().is_running = true;
        assert_eq!(minutes(&all)[..2], [Some(362), Some(361)]);
    }
}
