//! Figures and goals of `bench cluster`.

use crate::limits::{DiskRate, Loopback};
use crate::load::{Shape, Workload};
use crate::peers::Peer;
use crate::report::{Bound, Figures, MILLIS, Report, Role};
use crate::rows::{P50, P99, PER_CPU, RATE, Results};

/// The latency baseline of a single client: two durable writes and four loopback round trips.
const DURABLE_TRIPS: &str = "2 disk writes + 4 trips";

/// Adds the figures and verdicts of one load.
pub(super) fn add(
    shape: Shape,
    results: &Results,
    disk: &[DiskRate],
    loopback: &[Loopback],
    report: &mut Report,
) {
    for metric in [RATE, P50, P99, PER_CPU] {
        results.publish(&shape.to_string(), metric, report);
    }
    if shape == Shape::closed_loop(Workload::Set, 1, 1) {
        let pairs = disk.iter().zip(loopback);
        let millis = pairs.map(|(disk, net)| (2.0 * disk.p50_micros + 4.0 * net.p50_micros) / 1e3);
        let what = format!("{shape}, p50");
        report.add(&what, (Role::Limit, DURABLE_TRIPS), MILLIS, millis.collect());
    }
    judge(shape, report);
}

fn judge(shape: Shape, report: &mut Report) {
    let (flaredb, chainfire) = (Peer::Flaredb.name(), Peer::Chainfire.name());
    let (redis, etcd) = (Peer::Redis.name(), Peer::Etcd.name());
    let single = Peer::FlaredbSingle.name();
    let best = best_replicated(report.figures(), shape);
    let mut goal = |who, suffix: &str, ratio, peer| {
        report.judge_system(&format!("{shape}{suffix}"), who, Bound::Ratio(ratio, peer));
    };
    match (shape.workload, shape.clients, shape.depth) {
        (Workload::Set, 1, 1) => goal(chainfire, ", p50", 1.0, etcd),
        (Workload::Set, 50, 1) => goal(flaredb, ", p99", 2.0, redis),
        (Workload::Set, 64.., 1) => {
            goal(flaredb, "", 2.0, etcd);
            goal(flaredb, ", p99", 0.5, etcd);
            goal(chainfire, "", 2.0, etcd);
        }
        (Workload::Set, _, 2..) => {
            goal(flaredb, "", 1.2, redis);
            goal(single, "", 2.0, redis);
            goal(flaredb, ", cost", 0.7, redis);
            goal(flaredb, ", cost", 4.0, etcd);
        }
        (Workload::Get, _, 2..) => {
            goal(flaredb, "", 1.0, redis);
            goal(single, "", 1.5, redis);
        }
        _ => {}
    }
    if (shape.workload, shape.clients) == (Workload::Set, 256) {
        // Without a pipeline, etcd already has this goal.
        if let Some(best) = best.filter(|best| *best != etcd || shape.depth > 1) {
            goal(flaredb, "", 2.0, best);
        }
    }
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
    use crate::report::Better;

    #[test]
    fn the_best_replicated_peer_excludes_unreplicated_ones() {
        let shape = Shape { workload: Workload::Set, clients: 256, depth: 1, rate: None };
        let mut figures = Figures::default();
        for (peer, rate) in [(Peer::Redis, 9.0), (Peer::Nats, 2.0), (Peer::ValkeyWaitaof, 3.0)] {
            figures.add(&shape.to_string(), peer.who(), ("", Better::More), vec![rate]);
        }
        assert_eq!(best_replicated(&figures, shape), Some(Peer::ValkeyWaitaof.name()));
    }
}
