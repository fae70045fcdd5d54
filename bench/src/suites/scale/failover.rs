//! `bench failover`: time to re-elect leaders after the node with the most leaders is killed.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

use super::FailoverArgs;
use super::node::Watched;
use super::nodes::{Nodes, sum};
use crate::error::BenchError;
use crate::machine::Machine;
use crate::process::Scratch;
use crate::report::{Asked, Better, Figures, Goal, Role, Verdict, judge, print_goals, shown};

/// An election timeout until the death is noticed, and two more.
const LED_AGAIN_MILLIS: f64 = 3.0 * 800.0;

/// One death and what came of it. Times are milliseconds from the kill.
#[derive(Clone, Debug, Serialize)]
struct Death {
    node: u64,
    orphans: usize,
    never_led: usize,
    first: f64,
    p50: f64,
    p99: f64,
    last: f64,
    /// Messages of groups that the two others sent until all rested again, per orphan.
    messages_per_orphan: f64,
    /// Where the leaders went.
    leaders: BTreeMap<u64, usize>,
    /// Seconds until the killed node, started again, knew all leaders, and until all rested.
    back_known: f64,
    back_rested: f64,
}

/// Everything `bench failover` found.
#[derive(Debug, Serialize)]
pub(crate) struct FailoverReport {
    machine: Machine,
    groups: u64,
    deaths: Vec<Death>,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

impl FailoverReport {
    /// Whether every group was led again.
    pub(crate) fn is_valid(&self) -> bool {
        self.deaths.iter().all(|d| d.never_led == 0)
    }
}

/// Measures and prints.
pub(crate) fn run(args: &FailoverArgs) -> Result<FailoverReport, BenchError> {
    let machine = Machine::look();
    machine.print();
    println!();
    let scratch = Scratch::new(&args.dir, "failover")?;
    let mut nodes = Nodes::start(scratch.path(), args.groups)?;
    let (led, rested) = nodes.rest()?;
    println!("{} groups: leaders elected in {led:.1} s, quiesced in {rested:.1} s", args.groups);
    let mut deaths = Vec::new();
    for _ in 0..args.rounds {
        let death = kill(&mut nodes)?;
        print(&death);
        deaths.push(death);
    }
    let (figures, goals) = figures(args.groups, &deaths);
    let verdicts = judge(&figures, &goals);
    print_goals(&verdicts);
    Ok(FailoverReport { machine, groups: args.groups, deaths, figures, verdicts })
}

/// The last group counts: somebody waits for it.
fn figures(groups: u64, deaths: &[Death]) -> (Figures, Vec<Goal>) {
    let mut figures = Figures::default();
    let what = format!("a node of {} groups dies, all led again", shown(groups as f64));
    let last = deaths.iter().map(|death| death.last).collect();
    figures.add(&what, (Role::Ours, "FlareDB"), ("ms", Better::Less), last);
    (figures, vec![Goal { what, who: "FlareDB", asked: Asked::Figure(LED_AGAIN_MILLIS) }])
}

fn print(d: &Death) {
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

/// Kills the node that leads most, waits until its groups are led, and starts it again.
fn kill(nodes: &mut Nodes) -> Result<Death, BenchError> {
    let before = nodes.stats()?;
    let led = |at: &usize| before[*at].metrics.get("groups_led").copied();
    let dead = (0..before.len()).max_by_key(led).unwrap_or(0);
    let alive: Vec<usize> = (0..before.len()).filter(|at| *at != dead).collect();
    for &at in &alive {
        nodes.nodes[at].ask(&format!("watch {}", dead + 1))?;
        nodes.nodes[at].answer::<usize>()?;
    }
    let killed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    nodes.kill(dead)?;
    // Whoever knows it first: the new leader itself.
    let mut times: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for &at in &alive {
        for (group, micros, leader) in nodes.nodes[at].answer::<Watched>()?.led {
            let known = times.entry(group).or_insert((0, 0));
            if micros > 0 && (known.0 == 0 || micros < known.0) {
                *known = (micros, leader);
            }
        }
    }
    nodes.restart(dead)?;
    let (back_known, back_rested) = nodes.rest()?;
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
    Ok(Death {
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
