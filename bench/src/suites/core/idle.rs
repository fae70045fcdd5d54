//! Tick time and memory of idle groups.

use super::{CoreArgs, add_rounds};
use crate::cores::{ELECTION_TICKS, HEARTBEAT_TICKS, System, create_idle, time_ticks};
use crate::error::BenchError;
use crate::report::{Better, Bound, Report, format_number};

/// The idle groups of every core, and those of a further measurement of FlareDB alone.
const GROUPS: usize = 10_000;
const GROUPS_ALONE: usize = 100_000;
/// The goal for nanoseconds per group and tick.
const NANOS: f64 = 5.0;
/// The goal for bytes per replica.
const BYTES: f64 = 1024.0;
/// Ticks per round with and without `--quick`. Both are multiples of every core's timer periods.
const TICKS: (usize, usize) = (ELECTION_TICKS, 2 * ELECTION_TICKS);
/// The maximum rounds with `--quick`.
const QUICK_ROUNDS: usize = 3;
/// Ticks per round of the FlareDB-only measurement with `--quick`.
const QUICK_TICKS_ALONE: usize = 3 * HEARTBEAT_TICKS;

/// Measures all cores with [`GROUPS`], and then FlareDB with [`GROUPS_ALONE`].
pub(super) fn measure(
    systems: &[System],
    args: &CoreArgs,
    rounds: usize,
    report: &mut Report,
) -> Result<(), BenchError> {
    let ticks = if args.quick { TICKS.0 } else { TICKS.1 };
    let rounds = if args.quick { rounds.min(QUICK_ROUNDS) } else { rounds };
    let systems: Vec<System> = systems.iter().copied().filter(|s| s.idle.is_some()).collect();
    measure_one(&systems, GROUPS, ticks, rounds, report)?;
    let ticks = if args.quick { QUICK_TICKS_ALONE } else { ticks };
    measure_one(&systems[..1], GROUPS_ALONE, ticks, rounds, report)
}

fn measure_one(
    systems: &[System],
    groups: usize,
    ticks: usize,
    rounds: usize,
    report: &mut Report,
) -> Result<(), BenchError> {
    let name = |what| format!("{} idle groups, {what}", format_number(groups as f64));
    let mut idle = Vec::new();
    for system in systems {
        let Some(create) = system.idle else { continue };
        let (created, bytes) = create_idle(create, groups)?;
        report.add(&name("memory"), system.who(), ("B per replica", Better::Less), vec![bytes]);
        idle.push(created);
    }
    add_rounds(report, &name("a tick"), ("ns per group", Better::Less), systems, rounds, |at| {
        Ok(time_ticks(idle[at].as_mut(), ticks)? * 1e9 / groups as f64)
    })?;
    report.judge(&name("a tick"), Bound::Value(NANOS));
    report.judge(&name("memory"), Bound::Value(BYTES));
    idle.iter().try_for_each(|groups| groups.check())
}
