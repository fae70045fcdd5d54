//! Figures and goals of `bench wal`.

use super::recovery::{self, Reopened};
use super::sample::{Cell, Figure, Sample, cells, figures, middle};
use super::table::shape;
use crate::logs::{self, DISK, OKAYWAL, OURS, OURS_NEW, RAFT_ENGINE};
use crate::report::{Asked, Better, Figures, Goal, Role};

/// Batches from this size on are large, in bytes.
const LARGE_BATCH: usize = 256 << 10;
/// The throughput at which processors are compared, in bytes per second.
const CPU_RATE: f64 = 500e6;

/// Figures and the goals about them.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) figures: Figures,
    pub(super) goals: Vec<Goal>,
}

impl Found {
    /// Turns everything that was measured into figures.
    pub(super) fn new(append: &[Sample], stall: &[Sample], recovery: &[Reopened]) -> Self {
        let mut found = Self::default();
        for cell in cells(append) {
            found.appends(append, cell);
        }
        found.processors(append);
        found.longest_waits(stall);
        let mut payloads: Vec<usize> = recovery.iter().map(|r| r.payload).collect();
        payloads.dedup();
        for payload in payloads {
            found.openings(recovery, payload);
        }
        found
    }

    fn ask(&mut self, what: &str, asked: Asked) {
        self.goals.push(Goal { what: what.to_owned(), who: OURS, asked });
    }

    fn appends(&mut self, samples: &[Sample], cell: Cell) {
        let Cell { outstanding, payload } = cell;
        let name = |what: &str| format!("{outstanding} × {payload} B, {what}");
        let (rate, p50, p99) = (name("appends"), name("p50"), name("p99"));
        let mut each = |what: &str, unit, of: Figure| {
            for system in logs::systems() {
                let rounds = figures(samples, system.name, cell, of);
                self.figures.add(what, (role(system.name), system.name), unit, rounds);
            }
        };
        let (per_second, micros) = (("/s", Better::More), ("us", Better::Less));
        each(&rate, per_second, |s| s.per_second);
        each(&p50, micros, |s| s.p50_micros);
        each(&p99, micros, |s| s.p99_micros);
        match outstanding {
            1 => {
                self.ask(&rate, Asked::Times(0.9, DISK));
                self.ask(&rate, Asked::Times(1.2, RAFT_ENGINE));
            }
            16 => {
                self.ask(&rate, Asked::Times(3.0, RAFT_ENGINE));
                self.ask(&rate, Asked::Times(2.5, OKAYWAL));
                self.ask(&p99, Asked::Times(0.5, RAFT_ENGINE));
            }
            64 => self.ask(&rate, Asked::Times(1.6, RAFT_ENGINE)),
            _ => {}
        }
        if shape(cell).bytes >= LARGE_BATCH {
            self.ask(&rate, Asked::Times(0.85, DISK));
        }
        if (outstanding, payload) == (16, 4096) {
            self.goals.push(Goal { what: rate, who: OURS_NEW, asked: Asked::Times(0.7, OURS) });
        }
    }

    /// Processors at a throughput: those of the cell that comes closest to it, in proportion.
    fn processors(&mut self, samples: &[Sample]) {
        let rate = |cell| middle(samples, OURS, cell, Sample::bytes_per_second);
        let distance = |cell: &Cell| rate(*cell).map_or(f64::MAX, |r| (r / CPU_RATE).ln().abs());
        let closest = cells(samples).into_iter().min_by(|a, b| distance(a).total_cmp(&distance(b)));
        let Some(cell) = closest else {
            return;
        };
        let what = "processors at 500 MB/s";
        for system in logs::systems() {
            let rounds = figures(samples, system.name, cell, |s| {
                s.usage.own_cores * CPU_RATE / s.bytes_per_second().max(1.0)
            });
            self.figures.add(what, (role(system.name), system.name), ("", Better::Less), rounds);
        }
        self.ask(what, Asked::Figure(0.5));
    }

    /// The longest of all rounds: it is what somebody had to wait.
    fn longest_waits(&mut self, samples: &[Sample]) {
        for cell in cells(samples) {
            let what = "longest wait over changes of segments";
            for system in logs::systems() {
                let waits = figures(samples, system.name, cell, |s| s.max_micros / 1e3);
                let longest = waits.into_iter().reduce(f64::max).into_iter().collect();
                let who = (role(system.name), system.name);
                self.figures.add(what, who, ("ms", Better::Less), longest);
            }
        }
    }

    fn openings(&mut self, found: &[Reopened], payload: usize) {
        let name = |what: &str| format!("opening, {payload} B, {what}");
        let (cold, warm, reads) = (name("cold"), name("page cache"), name("random reads"));
        let index = name("index");
        let mut each = |what: &str, unit, cold, of| {
            for system in logs::systems() {
                let rounds = recovery::figures(found, (system.name, payload, cold), of);
                self.figures.add(what, (role(system.name), system.name), unit, rounds);
            }
        };
        let (seconds, rate) = (("s per GiB", Better::Less), ("/s", Better::More));
        each(&cold, seconds, true, Reopened::per_gib);
        each(&warm, seconds, false, Reopened::per_gib);
        each(&reads, rate, false, |r| r.look.reads_per_second);
        each(&index, ("B per entry", Better::Less), true, Reopened::index_bytes);
        let beside_raft_engine = match payload {
            128 => 0.33,
            1024 => 0.5,
            4096 => 1.0,
            _ => return,
        };
        self.ask(&cold, Asked::Times(beside_raft_engine, RAFT_ENGINE));
        if payload >= 1024 {
            self.ask(&cold, Asked::Times(1.25, DISK));
        }
        self.ask(&reads, Asked::Times(4.0, RAFT_ENGINE));
        if payload == 128 {
            self.ask(&index, Asked::Figure(12.0));
        }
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
    use crate::report::{Verdict, judge};

    fn verdicts(append: &[Sample], stall: &[Sample]) -> Vec<Verdict> {
        let found = Found::new(append, stall, &[]);
        judge(&found.figures, &found.goals)
    }

    #[test]
    fn medians_decide() {
        let cell = Cell { outstanding: 16, payload: 4096 };
        let mut samples = Vec::new();
        for (round, (ours, disk)) in [(60.0, 20.0), (10.0, 20.0), (90.0, 20.0)].iter().enumerate() {
            samples.push(example(OURS, cell, round + 1, *ours));
            samples.push(example(DISK, cell, round + 1, *disk));
        }
        let verdicts = verdicts(&samples, &[]);
        let processors = verdicts.iter().find(|v| v.what.contains("processors")).unwrap();
        assert_eq!(processors.reached, Some(false));
        assert_eq!(verdicts.len(), 1, "nothing is said about logs that were not measured");
    }

    #[test]
    fn the_longest_wait_of_any_round_counts() {
        let cell = Cell { outstanding: 16, payload: 4096 };
        let samples = [example(OURS, cell, 1, 4_000.0), example(OURS, cell, 2, 400.0)];
        let found = Found::new(&[], &samples, &[]);
        assert_eq!(found.figures.0[0].rounds, [10.0]);
        assert!(found.goals.is_empty());
    }
}
