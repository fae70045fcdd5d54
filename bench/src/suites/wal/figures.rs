//! Figures and goals of `bench wal`.

use super::recovery::{self, RecoverySample};
use super::sample::{Cell, Sample, cells, rounds};
use crate::logs::{self, DISK, OKAYWAL, OURS, OURS_NEW, RAFT_ENGINE, Shape};
use crate::report::{Better, Bound, Report, Role, Unit, distinct, median};

/// Writes of at least this many bytes have a goal relative to the disk.
const LARGE_BATCH: usize = 256 << 10;
/// The throughput at which CPU use is compared, in bytes per second.
const CPU_RATE: f64 = 500e6;

pub(super) fn report(append: &[Sample], recovery: &[RecoverySample]) -> Report {
    let mut report = Report::default();
    for cell in cells(append) {
        add_appends(&mut report, append, cell);
    }
    add_cpu(&mut report, append);
    for payload in distinct(recovery.iter().map(|sample| sample.payload)) {
        add_recovery(&mut report, recovery, payload);
    }
    report
}

/// Adds a figure for each log that has rounds.
fn add(report: &mut Report, what: &str, unit: Unit, rounds: impl Fn(&str) -> Vec<f64>) {
    for system in logs::systems() {
        report.add(what, (role(system.name), system.name), unit, rounds(system.name));
    }
}

fn add_appends(report: &mut Report, samples: &[Sample], cell: Cell) {
    let Cell { outstanding, payload } = cell;
    let name = |what: &str| format!("{outstanding} × {payload} B, {what}");
    let (rate, p50, p99) = (name("appends"), name("p50"), name("p99"));
    let mut each = |what, unit, of| add(report, what, unit, |log| rounds(samples, log, cell, of));
    let (per_second, micros) = (("/s", Better::More), ("us", Better::Less));
    each(&rate, per_second, |s| s.per_second);
    each(&p50, micros, |s| s.p50_micros);
    each(&p99, micros, |s| s.p99_micros);
    match outstanding {
        1 => {
            report.judge(&rate, Bound::Ratio(0.9, DISK));
            report.judge(&rate, Bound::Ratio(1.2, RAFT_ENGINE));
        }
        16 => {
            report.judge(&rate, Bound::Ratio(3.0, RAFT_ENGINE));
            report.judge(&rate, Bound::Ratio(2.5, OKAYWAL));
            report.judge(&p99, Bound::Ratio(0.5, RAFT_ENGINE));
        }
        64 => report.judge(&rate, Bound::Ratio(1.6, RAFT_ENGINE)),
        _ => {}
    }
    if Shape::of(outstanding, payload).bytes >= LARGE_BATCH {
        report.judge(&rate, Bound::Ratio(0.85, DISK));
    }
    if (outstanding, payload) == (16, 4096) {
        report.judge_system(&rate, OURS_NEW, Bound::Ratio(0.7, OURS));
    }
}

/// Adds the CPU use at [`CPU_RATE`], scaled from the cell whose throughput is closest to it.
fn add_cpu(report: &mut Report, samples: &[Sample]) {
    let rate = |cell| median(rounds(samples, OURS, cell, Sample::bytes_per_second));
    let distance = |cell: &Cell| (rate(*cell) / CPU_RATE).ln().abs();
    let closest = cells(samples).into_iter().min_by(|a, b| distance(a).total_cmp(&distance(b)));
    let Some(cell) = closest else {
        return;
    };
    let what = "processors at 500 MB/s";
    let cores = |s: &Sample| s.usage.own_cores * CPU_RATE / s.bytes_per_second().max(1.0);
    add(report, what, ("", Better::Less), |log| rounds(samples, log, cell, cores));
    report.judge(what, Bound::Value(0.5));
}

fn add_recovery(report: &mut Report, samples: &[RecoverySample], payload: usize) {
    let name = |what: &str| format!("opening, {payload} B, {what}");
    let (cold, warm, reads) = (name("cold"), name("page cache"), name("random reads"));
    let index = name("index");
    let mut each = |what: &str, unit, cold, of| {
        add(report, what, unit, |log| recovery::rounds(samples, (log, payload, cold), of));
    };
    let (seconds, rate) = (("s per GiB", Better::Less), ("/s", Better::More));
    each(&cold, seconds, true, RecoverySample::per_gib);
    each(&warm, seconds, false, RecoverySample::per_gib);
    each(&reads, rate, false, |r| r.stats.reads_per_second);
    each(&index, ("B per entry", Better::Less), true, RecoverySample::index_bytes);
    let ratio = match payload {
        128 => 0.33,
        1024 => 0.5,
        4096 => 1.0,
        _ => return,
    };
    report.judge(&cold, Bound::Ratio(ratio, RAFT_ENGINE));
    if payload >= 1024 {
        report.judge(&cold, Bound::Ratio(1.25, DISK));
    }
    report.judge(&reads, Bound::Ratio(4.0, RAFT_ENGINE));
    if payload == 128 {
        report.judge(&index, Bound::Value(12.0));
    }
}

fn role(system: &str) -> Role {
    match system {
        DISK => Role::Limit,
        name if name.starts_with(OURS) => Role::Ours,
        _ => Role::Peer,
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::example;
    use super::*;

    #[test]
    fn medians_decide() {
        let cell = Cell { outstanding: 16, payload: 4096 };
        let mut samples = Vec::new();
        for (round, (ours, disk)) in [(60.0, 20.0), (10.0, 20.0), (90.0, 20.0)].iter().enumerate() {
            samples.push(example(OURS, cell, round + 1, *ours));
            samples.push(example(DISK, cell, round + 1, *disk));
        }
        let report = report(&samples, &[]);
        let verdicts = report.verdicts();
        let processors = verdicts.iter().find(|v| v.what.contains("processors")).unwrap();
        assert!(!processors.reached);
        assert_eq!(verdicts.len(), 1, "nothing is said about logs that were not measured");
    }
}
