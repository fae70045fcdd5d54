//! Pipelined writes to collections, relative to SET and to Redis.

use std::time::Duration;

use super::{PEERS, Size, TypesArgs, goal};
use crate::error::BenchError;
use crate::load::{self, Shape, Workload};
use crate::peers::Peer;
use crate::report::{Asked, Better, Figures, Goal, Role, median, shown};

const WORKLOADS: [Workload; 4] = [Workload::Set, Workload::Lpush, Workload::Sadd, Workload::Zadd];

fn shape(workload: Workload) -> Shape {
    Shape { workload, clients: 50, depth: 16, rate: None }
}

pub(super) fn run(args: &TypesArgs, figures: &mut Figures) -> Result<Vec<Goal>, BenchError> {
    let mut rates: [[Vec<f64>; 2]; 4] = Default::default();
    for round in 0..args.rounds as usize {
        for (workload, rates) in WORKLOADS.into_iter().zip(&mut rates) {
            for side in [round % 2, 1 - round % 2] {
                rates[side].push(measure(args, PEERS[side], workload)?);
            }
        }
    }
    let divide = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a / b).collect::<Vec<_>>();
    let set_ratios = divide(&rates[0][0], &rates[0][1]);
    let mut goals = Vec::new();
    println!("\n{:<28} {:>12} {:>12} {:>8}", "operations per second", "FlareDB", "Redis", "ratio");
    for (workload, rates) in WORKLOADS.into_iter().zip(rates) {
        let (name, ratios) = (shape(workload).to_string(), divide(&rates[0], &rates[1]));
        let [ours, redis, ratio] = [&rates[0], &rates[1], &ratios].map(|all| median(all.clone()));
        println!("{name:<28} {:>12} {:>12} {ratio:>8.2}", shown(ours), shown(redis));
        for (peer, rates) in PEERS.into_iter().zip(rates) {
            figures.add(&name, (peer.role(), peer.name()), ("/s", Better::More), rates);
        }
        if workload != Workload::Set {
            let what = format!("{}, ratio to Redis over that of SET", workload.title());
            let ours = (Role::Ours, Peer::Flaredb.name());
            figures.add(&what, ours, ("", Better::More), divide(&ratios, &set_ratios));
            goals.push(goal(what, Asked::Figure(0.8)));
        }
    }
    Ok(goals)
}

fn measure(args: &TypesArgs, peer: Peer, workload: Workload) -> Result<f64, BenchError> {
    let duration = Duration::from_secs(args.seconds);
    let plan = args.load.plan(shape(workload), duration / 4, duration);
    let measured = args.load.undisturbed(" ", || {
        let (_scratch, mut running) = args.start(peer, Size::ThreeNodes)?;
        running.steadily(|running| load::run(&running.target, &plan, || running.cpu_seconds()))
    })?;
    Ok(measured.per_second())
}
