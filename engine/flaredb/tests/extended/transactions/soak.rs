//! All workloads and backups together, under faults and resharding, with read leases.

use crate::support::chaos::nemesis::Fault;
use crate::support::transactions::soak::soak;

#[test]
fn transactions_and_backups_are_strictly_serializable_with_read_leases() {
    soak(true, &[Fault::Kill, Fault::Pause, Fault::Isolate]);
}
