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
pub(super) fn goals(runs: &[Run], figures: &Figures) -> Vec<Goal> {
    let (flaredb, chainfire) = (Peer::Flaredb.name(), Peer::Chainfire.name());
    let (redis, etcd) = (Peer::Redis.name(), Peer::Etcd.name());
    let single = Peer::FlaredbSingle.name();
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
            (Workload::Set, 1, 1) => ask(chainfire, ", p50", 1.0, etcd),
            (Workload::Set, 50, 1) => ask(flaredb, ", p99", 2.0, redis),
            (Workload::Set, 64.., 1) => {
                ask(flaredb, "", 2.0, etcd);
                ask(flaredb, ", p99", 0.5, etcd);
                ask(chainfire, "", 2.0, etcd);
            }
            (Workload::Set, _, 2..) => {
                ask(flaredb, "", 1.2, redis);
                ask(single, "", 2.0, redis);
                ask(flaredb, ", cost", 0.7, redis);
                ask(flaredb, ", cost", 4.0, etcd);
            }
            (Workload::Get, _, 2..) => {
                ask(flaredb, "", 1.0, redis);
                ask(single, "", 1.5, redis);
            }
            _ => {}
        }
        if (shape.workload, shape.clients) == (Workload::Set, 256) {
            // Without a pipeline, etcd already has this goal.
            let best =
                best_replicated(figures, shape).filter(|best| *best != etcd || shape.depth > 1);
            if let Some(best) = best {
                ask(flaredb, "", 2.0, best);
            }
        }
    }
    goals
}

/// Returns the name of the replicated peer with the highest rate under a load.
fn best_replicated(figures: &Figures, shape: Shape) -> Option<&'static str> {
    let rate =
        |peer: Peer| Some((peer.name(), figures.of(&shape.to_string(), peer.name())?.median()));
    let rates = Peer::REPLICATED.into_iter().filter_map(rate);
    rates.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_replicated_peer_excludes_unreplicated_ones() {
        let shape = Shape { workload: Workload::Set, clients: 256, depth: 1, rate: None };
        let mut figures = Figures::default();
        for (peer, rate) in [(Peer::Redis, 9.0), (Peer::Nats, 2.0), (Peer::ValkeyWaitaof, 3.0)] {
            figures.add(
                shape.to_string(),
                (Role::Peer, peer.name()),
                ("", Better::More),
                vec![rate],
            );
        }
        assert_eq!(best_replicated(&figures, shape), Some(Peer::ValkeyWaitaof.name()));
    }
}
