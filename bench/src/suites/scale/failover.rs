//! `bench failover`: time to re-elect leaders after the node with the most leaders is killed.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde_json::json;

use super::FailoverArgs;
use super::node::NewLeaders;
use super::nodes::{Nodes, sum};
use crate::error::BenchError;
use crate::process::Scratch;
use crate::report::{Bound, MILLIS, OURS, Report, format_number};

/// One election timeout to detect the failure, and two for the elections.
const GOAL_MILLIS: f64 = 3.0 * 800.0;

/// One failover. Orphans are the groups that the killed node led. Times are milliseconds from the
/// kill to their new leaders.
#[derive(Clone, Debug, Serialize)]
struct Failover {
    node: u64,
    orphans: usize,
    never_led: usize,
    first: f64,
    p50: f64,
    p99: f64,
    last: f64,
    /// Raft messages that the surviving nodes sent until all groups had quiesced, per orphan.
    messages_per_orphan: f64,
    /// The number of new leaders by node.
    leaders: BTreeMap<u64, usize>,
    /// Seconds after the restart until all leaders were known, and until all groups had quiesced.
    back_known: f64,
    back_rested: f64,
}

pub(crate) fn run(args: &FailoverArgs) -> Result<Report, BenchError> {
    let scratch = Scratch::new(&args.dir, "failover")?;
    let mut nodes = Nodes::start(scratch.path(), args.groups)?;
    let (led, rested) = nodes.wait_for_quiescence()?;
    println!("{} groups: leaders elected in {led:.1} s, quiesced in {rested:.1} s", args.groups);
    let (mut report, mut failovers) = (Report::default(), Vec::new());
    for _ in 0..args.rounds {
        let failover = kill(&mut nodes)?;
        print(&failover);
        if failover.never_led > 0 {
            report.add_invalid(format!("{} groups elected no new leader", failover.never_led));
        }
        failovers.push(failover);
    }
    let what =
        format!("a node of {} groups dies, all led again", format_number(args.groups as f64));
    report.add(&what, OURS, MILLIS, failovers.iter().map(|failover| failover.last).collect());
    report.judge(&what, Bound::Value(GOAL_MILLIS));
    Ok(report.with_details(json!({ "groups": args.groups, "deaths": failovers })))
}

fn print(d: &Failover) {
    println!(
        "killed node {}, leader of {} groups: new leaders after {:.0} ms (first), {:.0} (p50), \
         {:.0} (p99), {:.0} (last); {} groups still leaderless",
        d.node, d.orphans, d.first, d.p50, d.p99, d.last, d.never_led
    );
    println!(
        "  {:.1} messages per group; new leaders by node: {:?}; after its restart, all leaders \
         known in {:.1} s and all groups quiesced in {:.1} s",
        d.messages_per_orphan, d.leaders, d.back_known, d.back_rested
    );
}

/// Kills the node with the most leaders, waits for new leaders, and restarts the node.
fn kill(nodes: &mut Nodes) -> Result<Failover, BenchError> {
    let before = nodes.stats()?;
    let led = |at: &usize| before[*at].metrics.get("groups_led").copied();
    let dead = (0..before.len()).max_by_key(led).unwrap_or(0);
    let alive: Vec<usize> = (0..before.len()).filter(|at| *at != dead).collect();
    for &at in &alive {
        nodes.nodes[at].send(&format!("watch {}", dead + 1))?;
        nodes.nodes[at].read_reply::<usize>()?;
    }
    let killed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    nodes.kill(dead);
    // Keep the earliest report of each group, which is that of its new leader.
    let mut times: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for &at in &alive {
        for (group, micros, leader) in nodes.nodes[at].read_reply::<NewLeaders>()?.led {
            let known = times.entry(group).or_insert((0, 0));
            if micros > 0 && (known.0 == 0 || micros < known.0) {
                *known = (micros, leader);
            }
        }
    }
    nodes.restart(dead)?;
    let (back_known, back_rested) = nodes.wait_for_quiescence()?;
    let after = nodes.stats()?;
    let others = |stats: &[super::node::Stats]| {
        let stats: Vec<_> = alive.iter().map(|at| stats[*at].clone()).collect();
        sum(&stats, "messages_sent")
    };
    let mut leaders = BTreeMap::new();
    for (_, leader) in times.values().filter(|(micros, _)| *micros > 0) {
        *leaders.entry(*leader).or_default() += 1;
    }
    let killed = killed.as_micros() as u64;
    let since = |micros: u64| micros.saturating_sub(killed) as f64 / 1000.0;
    let mut millis: Vec<f64> = times
        .values()
        .filter(|(micros, _)| *micros > 0)
        .map(|(micros, _)| since(*micros))
        .collect();
    millis.sort_by(f64::total_cmp);
    let at = |share: f64| {
        let place = (millis.len() as f64 * share).ceil() as usize;
        millis.get(place.saturating_sub(1)).copied().unwrap_or(0.0)
    };
    Ok(Failover {
        node: dead as u64 + 1,
        orphans: times.len(),
        never_led: times.len() - millis.len(),
        first: at(0.0),
        p50: at(0.5),
        p99: at(0.99),
        last: at(1.0),
        messages_per_orphan: (others(&after) - others(&before)) as f64 / times.len().max(1) as f64,
        leaders,
        back_known,
        back_rested,
    })
}
