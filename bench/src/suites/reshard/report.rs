//! Figures and goals of `bench reshard`.

use serde_json::json;

use super::measure::{RangeLatency, Split};
use crate::report::{Better, Bound, CONTROL, MILLIS, OURS, Report, Role, Who};

const VALKEY: Who<'static> = (Role::Peer, "Valkey");

const LONGEST: &str = "split, longest write to the moving range";
const SWITCH: &str = "split, write to the moving range at the switch";
const OTHER_P99: &str = "split, p99 of the other range";
const COPY: &str = "split, copy rate";

/// FlareDB's baselines.
const BEFORE: &str = "FlareDB before";
const BULK: &str = "FlareDB bulk load";

/// Takes one split per round. `valkey` is empty if Valkey was skipped.
pub(super) fn build(flaredb: &[Split], valkey: &[Split]) -> Report {
    let (mut report, rate) = (Report::default(), ("MiB/s", Better::More));
    let systems =
        [(flaredb, OURS, BEFORE, BULK), (valkey, VALKEY, "Valkey before", "Valkey bulk load")];
    for (splits, who, before, bulk) in systems {
        let mut add = |what, who, unit, figure: fn(&Split) -> f64| {
            report.add(what, who, unit, splits.iter().map(figure).collect());
        };
        add(LONGEST, who, MILLIS, |split| split.moving.longest_millis);
        add(SWITCH, who, MILLIS, |split| split.moving.switch_millis);
        add(OTHER_P99, who, MILLIS, |split| split.staying.during.p99_millis);
        add(OTHER_P99, (Role::Limit, before), MILLIS, |split| split.staying.before.p99_millis);
        add(COPY, who, rate, |split| split.copy_mib_per_second);
        add(COPY, (Role::Limit, bulk), rate, |split| split.bulk_mib_per_second);
    }
    let noise = flaredb.iter().map(|split| split.moving.before.max_millis).collect();
    report.add(LONGEST, (Role::Limit, BEFORE), MILLIS, noise);
    let control = |it: &RangeLatency| it.during.control_millis.max(it.after.control_millis);
    let noise = flaredb.iter().map(|split| control(&split.moving)).collect();
    report.add(LONGEST, CONTROL, MILLIS, noise);
    let noise = flaredb.iter().map(|split| split.staying.switch_millis).collect();
    report.add(SWITCH, (Role::Limit, "FlareDB other range"), MILLIS, noise);
    report.judge(LONGEST, Bound::Value(20.0));
    report.judge(SWITCH, Bound::Value(20.0));
    report.judge(OTHER_P99, Bound::Ratio(2.0, BEFORE));
    report.judge(COPY, Bound::Ratio(0.5, BULK));
    report.with_details(json!({ "flaredb": flaredb, "valkey": valkey }))
}
