//! The timers, messages and watchers of `ranges`. A node measures them in `reminders`.

use std::time::Duration;

use super::node::{Call, exchange};
use super::reminders::Findings;
use super::{Size, YcsbArgs};
use crate::error::BenchError;
use crate::peers::{Cluster, Peer};
use crate::report::{Better, Bound, Report, Role, Unit};

const PLAIN_WRITES: &str = "plain writes";
const MILLIS: Unit = ("ms", Better::Less);
const PER_SECOND: Unit = ("/s", Better::More);

pub(super) fn run(args: &YcsbArgs, report: &mut Report) {
    let rounds = (0..args.rounds).map(|_| measure(args)).collect::<Result<Vec<_>, _>>();
    let Some(rounds) = report.check("timers, messages and watchers", rounds) else { return };
    let (ranges, rtt) = (Peer::Ranges.who(), args.rtt[0]);
    let of =
        |figure: &dyn Fn(&Findings) -> f64| Vec::from_iter(rounds.iter().map(|it| figure(&it.0)));
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    let watch_goal = (!rtt.is_zero()).then(|| 2.0 * millis(rtt));
    for (what, unit, rounds, goal) in [
        (
            "entries while idle",
            ("entries", Better::Less),
            of(&|it| it.idle_entries as f64),
            Some(0.0),
        ),
        ("longest delay of a timer", MILLIS, of(&|it| millis(it.timer_delay)), Some(100.0)),
        // The reply to a write may have crossed one link since its commit.
        (
            "longest delay of a watcher",
            MILLIS,
            of(&|it| millis(it.watch_delay + rtt / 2)),
            watch_goal,
        ),
        ("timers due at once", PER_SECOND, of(&|it| it.timers_per_second), None),
        ("longest write beside due timers", MILLIS, of(&|it| millis(it.longest_write)), None),
        (
            "peak memory of a node",
            ("MiB", Better::Less),
            rounds.iter().map(|it| it.1).collect(),
            None,
        ),
    ] {
        report.add(what, ranges, unit, rounds);
        goal.into_iter().for_each(|goal| report.judge_system(what, ranges.1, Bound::Value(goal)));
    }
    let what = "messages to a hot key";
    report.add(what, ranges, PER_SECOND, of(&|it| it.messages_per_second));
    report.add(what, (Role::Limit, PLAIN_WRITES), PER_SECOND, of(&|it| it.writes_per_second));
    report.judge_system(what, ranges.1, Bound::Ratio(0.5, PLAIN_WRITES));
}

/// Probes a new cluster. Also returns the highest peak of a node's memory, in MiB.
fn measure(args: &YcsbArgs) -> Result<(Findings, f64), BenchError> {
    let mut setup = args.setup(Peer::Ranges, Size::FiveTimes, args.rtt[0])?;
    setup.arguments.push("--reminders".to_owned());
    let cluster = Cluster::start(setup)?;
    args.settle();
    let probe = Call::Probe { timers: args.timers, millis: args.millis };
    let findings =
        exchange::<Result<Findings, String>>(&cluster, &probe)?.map_err(BenchError::Reply)?;
    println!("{findings:.1?}");
    Ok((findings, (cluster.peak_resident_bytes() >> 20) as f64))
}
