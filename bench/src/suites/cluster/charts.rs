//! Latency charts: the distribution under the heaviest load, and p99 by offered rate.

use super::Run;
use crate::load::Shape;
use crate::peers::Peer;
use crate::report::{Axis, Chart, Line, Percentiles, Report, distinct, median};
use crate::rows::{P99, Results};

/// Adds both charts, and the latencies of each load and system over all rounds.
pub(super) fn add(shapes: &[Shape], runs: &[Run], results: &Results, report: &mut Report) {
    let mut latencies = Vec::new();
    for (shape, who) in distinct(runs.iter().map(|run| (run.shape, run.peer))) {
        let rounds = runs.iter().filter(|run| (run.shape, run.peer) == (shape, who));
        let latency = rounds.map(|run| run.latency.clone()).sum();
        latencies.push(Percentiles { what: shape.to_string(), who, latency });
    }
    latencies.retain(|it| !it.latency.is_empty());
    let closed_loop = shapes.iter().filter(|shape| shape.rate.is_none());
    if let Some(&heaviest) = closed_loop.max_by_key(|shape| shape.clients * shape.depth) {
        report.add_chart(distribution(heaviest, &latencies));
    }
    report.add_chart(rates(shapes, distinct(runs.iter().map(|run| run.peer)), results));
    latencies.into_iter().for_each(|latency| report.add_latency(latency));
}

fn distribution(shape: Shape, latencies: &[Percentiles]) -> Chart {
    let what = shape.to_string();
    let same = latencies.iter().filter(|latency| latency.what == what);
    let line = |one: &Percentiles| Line {
        name: one.who.name().to_owned(),
        role: one.who.role(),
        points: one.points(),
    };
    let tick = |of: f64| {
        // An x of 100 is the 99th percentile.
        let percent = format!("{:.6}", 100.0 - 100.0 / of.max(1.0));
        format!("{} %", percent.trim_end_matches('0').trim_end_matches('.'))
    };
    Chart {
        title: format!("Latency, {what}"),
        x: Axis { tick, ..Axis::log("percentile") },
        y: Axis::log("milliseconds"),
        lines: same.map(line).collect(),
        events: Vec::new(),
    }
}

/// Returns the p99 by offered rate. In a closed loop the chart has no lines, and is not drawn.
fn rates(shapes: &[Shape], peers: Vec<Peer>, results: &Results) -> Chart {
    let line = |peer: Peer| {
        let point = |shape: &Shape| {
            let rounds = results.rounds(&shape.to_string(), peer.name(), P99);
            Some((shape.rate.filter(|_| !rounds.is_empty())?, median(rounds)))
        };
        let points: Vec<_> = shapes.iter().filter_map(point).collect();
        let (name, role) = (peer.name().to_owned(), peer.role());
        (!points.is_empty()).then_some(Line { name, role, points })
    };
    Chart {
        title: "99th percentile at a fixed rate".to_owned(),
        x: Axis::log("offered rate, operations per second"),
        y: Axis::log("milliseconds"),
        lines: peers.into_iter().filter_map(line).collect(),
        events: Vec::new(),
    }
}
