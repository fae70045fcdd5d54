//! Figures, goals and timelines of `bench reshard`.

use serde::Serialize;

use super::measure::{RangeLatency, Split};
use crate::machine::Machine;
use crate::report::{Asked, Axis, Better, Chart, Figures, Found, Goal, Line, Role, Verdict, judge};

const OURS: &str = "FlareDB";
const PEER: &str = "Valkey";

const LONGEST: &str = "split, longest write to the moving range";
const SWITCH: &str = "split, write to the moving range at the switch";
const OTHER_P99: &str = "split, p99 of the other range";
const COPY: &str = "split, copy rate";

/// FlareDB's baselines.
const BEFORE: &str = "FlareDB before";
const BULK: &str = "FlareDB bulk load";

/// The results of `bench reshard`.
#[derive(Debug, Serialize)]
pub(crate) struct ReshardReport {
    machine: Machine,
    /// One split per round.
    flaredb: Vec<Split>,
    /// Empty if Valkey was skipped.
    valkey: Vec<Split>,
    figures: Figures,
    verdicts: Vec<Verdict>,
}

impl ReshardReport {
    pub(super) fn new(machine: Machine, flaredb: Vec<Split>, valkey: Vec<Split>) -> Self {
        let mut figures = Figures::default();
        let (millis, rate) = (("ms", Better::Less), ("MiB/s", Better::More));
        let systems = [
            (&flaredb, (Role::Ours, OURS), BEFORE, BULK),
            (&valkey, (Role::Peer, PEER), "Valkey before", "Valkey bulk load"),
        ];
        for (splits, who, before, bulk) in systems {
            let mut add = |what, who, unit, figure: fn(&Split) -> f64| {
                figures.add(what, who, unit, splits.iter().map(figure).collect());
            };
            add(LONGEST, who, millis, |split| split.moving.longest_millis);
            add(SWITCH, who, millis, |split| split.moving.switch_millis);
            add(OTHER_P99, who, millis, |split| split.staying.during.p99_millis);
            add(OTHER_P99, (Role::Limit, before), millis, |split| split.staying.before.p99_millis);
            add(COPY, who, rate, |split| split.copy_mib_per_second);
            add(COPY, (Role::Limit, bulk), rate, |split| split.bulk_mib_per_second);
        }
        let noise = flaredb.iter().map(|split| split.moving.before.max_millis).collect();
        figures.add(LONGEST, (Role::Limit, BEFORE), millis, noise);
        let noise = flaredb.iter().map(|split| split.staying.switch_millis).collect();
        figures.add(SWITCH, (Role::Limit, "FlareDB other range"), millis, noise);
        let goals = [
            (LONGEST, Asked::Figure(20.0)),
            (SWITCH, Asked::Figure(20.0)),
            (OTHER_P99, Asked::Times(2.0, BEFORE)),
            (COPY, Asked::Times(0.5, BULK)),
        ];
        let goals = goals.map(|(what, asked)| Goal { what: what.to_owned(), who: OURS, asked });
        let verdicts = judge(&figures, &goals);
        Self { machine, flaredb, valkey, figures, verdicts }
    }

    pub(super) fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    /// Returns the section of the HTML report, with the first round's timelines.
    pub(crate) fn found(self) -> Found {
        let charts = vec![
            self.chart("moving range", |split| &split.moving),
            self.chart("other range", |split| &split.staying),
        ];
        Found { charts, figures: self.figures, verdicts: self.verdicts, ..Found::default() }
    }

    fn chart(&self, name: &str, range: fn(&Split) -> &RangeLatency) -> Chart {
        let (mut lines, mut events) = (Vec::new(), vec![(0.0, "start")]);
        let systems = [(&self.flaredb, Role::Ours, OURS), (&self.valkey, Role::Peer, PEER)];
        for (splits, role, who) in systems {
            let Some(split) = splits.first() else { continue };
            lines.push(Line { name: who.to_owned(), role, points: range(split).timeline.clone() });
            events.push((split.copy_seconds, who));
        }
        Chart {
            title: format!(
                "Maximum write latency on the {name}; named marks show each system's switch"
            ),
            x: Axis::even("seconds from the start of the copy"),
            y: Axis::log("milliseconds"),
            lines,
            events,
        }
    }
}
