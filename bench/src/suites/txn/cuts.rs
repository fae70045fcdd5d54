//! The latency of a steady writer with and without consistent cuts, and the duration of a cut.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use engine::{Cut, CutReader, CutTransport, GroupId, Outcome, RequestError};
use raft_core::Bytes;

use super::{Txn, start_flaredb};
use crate::error::BenchError;
use crate::load::{Connection, Errors, Measured, Plan, Reply, Shape, Workload};
use crate::peers::{Cluster, Peer};
use crate::report::{Better, Bound, MILLIS, OURS, Role, format_number, median};
use crate::rounds::schedule;
use crate::rows::{MAX, P99};
use crate::wait::join;

const NO_CUTS: (Role, &str) = (Role::Limit, "without cuts");
/// One write per millisecond, so that the longest wait is close to the length of a pause.
const WRITER: Shape = Shape { workload: Workload::Set, clients: 50, depth: 1, rate: Some(1000.0) };
/// The time from the end of one cut to the start of the next.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long the attempts at one cut may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The goal for the write pause applies up to this many groups.
const PAUSE_GOAL_GROUPS: usize = 48;

/// The cuts of one cluster.
#[derive(Debug, Default)]
struct Cuts {
    /// The duration of each completed cut, including its failed attempts.
    millis: Vec<f64>,
    attempts: u64,
    failed: Errors,
}

/// Sends the requests of a cut to one node, as `flaredb backup` does.
struct Gateway {
    connection: Connection,
    requests: u64,
}

impl CutTransport for Gateway {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        self.requests += 1;
        let address = address.0.to_string();
        match self.connection.request(&[b"FLARE.ADMIN", b"CUT", address.as_bytes(), &request]) {
            Ok(Reply::Text(reply)) => Ok(reply.into()),
            Ok(Reply::Error(text)) if text.starts_with("ERR overloaded") => {
                Err(RequestError::Busy { retry_after: Duration::from_millis(1) })
            }
            _ => Err(RequestError::Stopped),
        }
    }
}

impl Cuts {
    /// Takes one cut, checks that it covers all groups, and releases it.
    fn take(&mut self, node: SocketAddr, groups: usize) -> Result<(), BenchError> {
        let mut gateway = Gateway { connection: Connection::open(node, TIMEOUT)?, requests: 0 };
        let started = Instant::now();
        let result = Cut::take(&mut gateway, TIMEOUT);
        let millis = started.elapsed().as_secs_f64() * 1e3;
        self.attempts += gateway.requests;
        match result {
            Ok(cut) => {
                drop(CutReader::new(&cut, &mut gateway));
                match cut.groups().len() {
                    found if found == groups => self.millis.push(millis),
                    found => self.failed.record(format!("the cut has {found} groups")),
                }
            }
            Err(error) => self.failed.record(error.to_string()),
        }
        Ok(())
    }

    /// Runs the writer, and takes at least one cut while it is measured.
    fn during(
        &mut self,
        cluster: &Cluster,
        plan: &Plan,
        groups: usize,
    ) -> Result<Measured, BenchError> {
        thread::scope(|scope| {
            // The writes that the last cut delays must complete within the measurement.
            let last_start = Instant::now() + plan.warmup + plan.measured - INTERVAL;
            let writer = scope.spawn(|| cluster.run(plan));
            thread::sleep(plan.warmup + INTERVAL / 2);
            loop {
                self.take(cluster.target().endpoints[0], groups)?;
                thread::sleep(INTERVAL);
                if Instant::now() > last_start {
                    break join(writer);
                }
            }
        })
    }

    fn publish(self, groups: usize, Txn { report, notes, .. }: &mut Txn<'_>) {
        let (completed, attempts) = (self.millis.len(), self.attempts);
        let total = completed as u64 + self.failed.count;
        if total == 0 {
            return;
        }
        let longest = self.millis.iter().copied().fold(0.0, f64::max);
        notes.push(format!(
            "cuts of {groups} groups: {completed} of {total} completed, in {attempts} attempts; \
             median {} ms, longest {} ms",
            format_number(median(self.millis.iter().copied())),
            format_number(longest)
        ));
        let name = format!("cuts of {groups} groups");
        report.add(&format!("{name}, duration"), OURS, MILLIS, self.millis);
        let (what, share) = (format!("{name}, completed"), 100.0 * completed as f64 / total as f64);
        report.add(&what, OURS, ("%", Better::More), vec![share]);
        report.judge(&what, Bound::Value(100.0));
        report.check(&name, self.failed.first.map_or(Ok(()), |text| Err(BenchError::Reply(text))));
    }
}

impl Txn<'_> {
    pub(super) fn cuts(&mut self) {
        for &groups in &self.args.cut_groups {
            let name = format!("writes during cuts of {groups} groups");
            let cluster = start_flaredb(self.args.nodes.setup(Peer::Flaredb, groups));
            let Some(mut cluster) = self.report.check(&name, cluster) else { continue };
            let plan = Plan { measured: 2 * self.runner.measured, ..self.runner.plan(WRITER) };
            let mut cuts = Cuts::default();
            for (_, &who) in schedule(&[NO_CUTS, OURS], self.args.rounds) {
                let result = cluster.with_stable_leaders(|cluster| {
                    self.args.load.undisturbed(|| match who {
                        OURS => cuts.during(cluster, &plan, groups),
                        _ => cluster.run(&plan),
                    })
                });
                self.results.record(&name, who, result);
            }
            let [longest, _] = self.publish(&name, [MAX, P99]);
            if groups <= PAUSE_GOAL_GROUPS {
                self.report.judge(&longest, Bound::Value(20.0));
            }
            cuts.publish(groups, self);
        }
    }
}
