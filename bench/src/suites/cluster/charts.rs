//! Latency charts: the distribution under the heaviest load, and p99 by offered rate.

use hdrhistogram::Histogram;

use super::figures::shapes;
use super::{ClusterReport, Run, Shape};
use crate::load::histogram;
use crate::peers::Peer;
use crate::report::{Axis, Chart, Found, Line, Percentiles, median};

impl ClusterReport {
    /// Everything that a report shows of it.
    pub(crate) fn found(self) -> Found {
        let latencies = self.latencies();
        let mut charts = Vec::new();
        let busiest = shapes(&self.runs).into_iter().filter(|shape| shape.rate.is_none());
        if let Some(shape) = busiest.max_by_key(|shape| shape.clients * shape.depth) {
            charts.push(distribution(shape, &latencies));
        }
        charts.extend(rates(&self.runs));
        let Self { figures, verdicts, invalid, .. } = self;
        Found { figures, verdicts, invalid, charts, latencies }
    }

    /// The latencies of all rounds together.
    fn latencies(&self) -> Vec<Percentiles> {
        let mut all = Vec::new();
        for shape in shapes(&self.runs) {
            for peer in Peer::ALL {
                let same = self.runs.iter().filter(|run| run.peer == peer && run.shape == shape);
                if let Some(latency) = together(same) {
                    all.push(Percentiles { what: shape.to_string(), who: peer, latency });
                }
            }
        }
        all
    }
}

fn together<'a>(runs: impl Iterator<Item = &'a Run>) -> Option<Histogram<u64>> {
    let mut all = histogram().ok()?;
    runs.for_each(|run| all += &run.latency);
    (!all.is_empty()).then_some(all)
}

fn distribution(shape: Shape, latencies: &[Percentiles]) -> Chart {
    let what = shape.to_string();
    let same = latencies.iter().filter(|latency| latency.what == what);
    let line = |one: &Percentiles| Line {
        name: one.who.name().to_owned(),
        role: one.who.role(),
        points: one.points(),
    };
    let mark = |of: f64| {
        // One of 100 is later than the 99th percentile.
        let percent = format!("{:.6}", 100.0 - 100.0 / of.max(1.0));
        format!("{} %", percent.trim_end_matches('0').trim_end_matches('.'))
    };
    Chart {
        title: format!("Latency, {what}"),
        x: Axis { mark, ..Axis::log("percentile") },
        y: Axis::log("milliseconds"),
        lines: same.map(line).collect(),
        events: Vec::new(),
    }
}

/// The 99th percentile at the rates that were asked for.
fn rates(runs: &[Run]) -> Option<Chart> {
    let shapes = shapes(runs).into_iter().filter_map(|shape| Some((shape, shape.rate?)));
    let shapes: Vec<(Shape, f64)> = shapes.collect();
    let line = |peer: Peer| {
        let point = |&(shape, rate): &(Shape, f64)| {
            let same = runs.iter().filter(|run| run.peer == peer && run.shape == shape);
            let late: Vec<f64> = same.map(|run| run.p99_millis).collect();
            (!late.is_empty()).then(|| (rate, median(late)))
        };
        let points: Vec<_> = shapes.iter().filter_map(point).collect();
        let (name, role) = (peer.name().to_owned(), peer.role());
        (!points.is_empty()).then_some(Line { name, role, points })
    };
    (!shapes.is_empty()).then(|| Chart {
        title: "99th percentile at a fixed rate".to_owned(),
        x: Axis::log("offered rate, operations per second"),
        y: Axis::log("milliseconds"),
        lines: Peer::ALL.into_iter().filter_map(line).collect(),
        events: Vec::new(),
    })
}
