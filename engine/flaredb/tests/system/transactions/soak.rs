//! All workloads and backups together, under faults and resharding.

use crate::support::chaos::nemesis::Fault;
use crate::support::transactions::soak::soak;

#[test]
fn transactions_and_backups_are_strictly_serializable_under_faults() {
    soak(false, &[Fault::KillAll, Fault::KillDuringPause, Fault::Bridge]);
}
