//! Commit throughput and allocations per entry.

use super::table::Table;
use super::{CoreArgs, Rounds, alternate};
use crate::cores::{Corpus, System};
use crate::error::BenchError;
use crate::heap::Part;
use crate::report::{Asked, Better};

/// Entries of the pass that counts allocations.
const COUNTED: usize = 16_384;
/// What is asked of ours beside omnipaxos, one command at a time and in batches.
const TIMES: (f64, f64) = (2.0, 2.5);
/// Zero to the digits that are shown.
const NO_ALLOCATION: f64 = 0.004;

/// Million entries per second.
pub(super) fn rates(
    systems: &[System],
    args: &CoreArgs,
    rounds: usize,
    entries: usize,
    table: &mut Table,
) -> Result<(), BenchError> {
    let corpus = Corpus::new();
    for &batch in &args.batch {
        let entries = entries.next_multiple_of(batch);
        let figures = alternate(systems, rounds, |at| {
            let took = (systems[at].commit)(&corpus, batch, entries)?;
            Ok(entries as f64 / took.as_secs_f64() / 1e6)
        })?;
        let times = if batch == 1 { TIMES.0 } else { TIMES.1 };
        let asked = Some(Asked::Times(times, "omnipaxos"));
        table.add(
            format!("propose to commit, batch {batch}"),
            ("M/s", Better::More),
            asked,
            figures,
        );
    }
    Ok(())
}

/// Heap allocations per entry, of the leader and of all three replicas.
pub(super) fn allocations(
    systems: &[System],
    args: &CoreArgs,
    table: &mut Table,
) -> Result<(), BenchError> {
    let corpus = Corpus::new();
    for &batch in &args.batch {
        let entries = COUNTED.next_multiple_of(batch);
        let mut leader = Vec::new();
        let mut total = Vec::new();
        for system in systems {
            let tallies = (system.count)(&corpus, batch, entries)?;
            let of = |part| tallies.of(part).allocations as f64 / entries as f64;
            let one = |figure| Rounds { core: system.name, rounds: vec![figure] };
            leader.push(one(of(Part::Leader)));
            total.push(one(of(Part::Leader) + of(Part::Follower)));
        }
        let what = format!("allocations, batch {batch}");
        let unit = ("per entry", Better::Less);
        table.add(format!("{what}, leader"), unit, Some(Asked::Figure(NO_ALLOCATION)), leader);
        table.add(format!("{what}, all replicas"), unit, None, total);
    }
    Ok(())
}
