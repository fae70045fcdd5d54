//! Figures and goals of `bench cluster`.

use super::{Run, Shape};
use crate::limits::{DiskRate, Loopback};
use crate::load::Workload;
use crate::peers::Peer;
use crate::report::{Asked, Better, Figures, Goal, Role};

/// What a write of a lone client may take: it is made durable twice and sent four times.
const DURABLE_TRIPS: &str = "2 disk writes + 4 trips";

/// The loads, in the order in which they were first measured.
pub(super) fn shapes(runs: &[Run]) -> Vec<Shape> {
    let mut shapes = Vec::new();
    for run in runs {
        if !shapes.contains(&run.shape) {
            shapes.push(run.shape);
        }
    }
    shapes
}

/// Rates, latencies and what they cost the servers.
pub(super) fn of(runs: &[Run], disk: &[DiskRate], loopback: &[Loopback]) -> Figures {
    let mut figures = Figures::default();
    for shape in shapes(runs) {
        let mut each = |what: String, unit, of: fn(&Run) -> f64| {
            for peer in Peer::ALL {
                let same = runs.iter().filter(|r| r.peer == peer && r.shape == shape);
                let known = same.map(of).filter(|figure| *figure > 0.0);
                figures.add(&what, (peer.role(), peer.name()), unit, known.collect());
            }
        };
        let (rate, time) = (("ops/s", Better::More), ("ms", Better::Less));
        each(shape.to_string(), rate, |run| run.per_second);
        each(format!("{shape}, p50"), time, |run| run.p50_millis);
        each(format!("{shape}, p99"), time, |run| run.p99_millis);
        let unit = ("ops per CPU second", Better::More);
        each(format!("{shape}, cost"), unit, |run| run.per_cpu_second);
        if is_lone_write(shape) {
            let pairs = disk.iter().zip(loopback);
            let least = pairs.map(|(d, l)| (2.0 * d.p50_micros + 4.0 * l.p50_micros) / 1e3);
            let who = (Role::Limit, DURABLE_TRIPS);
            figures.add(format!("{shape}, p50"), who, time, least.collect());
        }
    }
    figures
}

fn is_lone_write(shape: Shape) -> bool {
    let Shape { workload, clients, depth, rate } = shape;
    (workload, clients, depth, rate) == (Workload::Set, 1, 1, None)
}

/// What is asked of ours under the loads that were measured.
pub(super) fn goals(runs: &[Run]) -> Vec<Goal> {
    let (flaredb, chainfire) = (Peer::Flaredb.name(), Peer::Chainfire.name());
    let (redis, etcd) = (Peer::Redis.name(), Peer::Etcd.name());
    let mut goals = Vec::new();
    for shape in shapes(runs).into_iter().filter(|shape| shape.rate.is_none()) {
        let mut ask = |who, what: &str, times, whom| {
            goals.push(Goal {
                what: format!("{shape}{what}"),
                who,
                asked: Asked::Times(times, whom),
            });
        };
        match (shape.workload, shape.clients, shape.depth) {
            (Workload::Set, 1, 1) => {
                ask(flaredb, ", p50", 1.0, DURABLE_TRIPS);
                ask(chainfire, ", p50", 1.0, etcd);
            }
            (Workload::Set, 64.., 1) => {
                ask(flaredb, "", 2.0, etcd);
                ask(flaredb, ", p99", 0.5, etcd);
                ask(chainfire, "", 2.0, etcd);
            }
            (Workload::Set, _, 2..) => {
                ask(flaredb, "", 1.0, redis);
                ask(flaredb, ", cost", 4.0, etcd);
            }
            (Workload::Get, _, _) => ask(flaredb, "", 1.0, redis),
            _ => {}
        }
    }
    goals
}
