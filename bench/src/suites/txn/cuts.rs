//! The latency of a steady writer with and without consistent cuts, and the duration of a cut.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use engine::{Cut, CutReader, CutTransport, GroupId, Outcome, RequestError};
use raft_core::Bytes;

use super::report::TxnReport;
use super::table::{MAX, P99};
use super::{CLIENTS, OURS, TxnArgs, rotated};
use crate::error::BenchError;
use crate::load::{self, Conversation, Errors, Measured, Plan, Reply, Shape, Workload};
use crate::peers::Running;
use crate::report::{Asked, Better, Role, median, shown};

const NO_CUTS: (Role, &str) = (Role::Limit, "without cuts");
/// One write per millisecond, so that the longest wait is close to the length of a pause.
const WRITER: Shape =
    Shape { workload: Workload::Set, clients: CLIENTS, depth: 1, rate: Some(1000.0) };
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
    connection: Conversation,
    requests: u64,
}

impl CutTransport for Gateway {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        self.requests += 1;
        let address = address.0.to_string();
        match self.connection.ask(&[b"FLARE.ADMIN", b"CUT", address.as_bytes(), &request]) {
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
        let mut gateway = Gateway { connection: Conversation::open(node, TIMEOUT)?, requests: 0 };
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
        running: &Running,
        plan: &Plan,
        groups: usize,
    ) -> Result<Measured, BenchError> {
        thread::scope(|scope| {
            // The writes that the last cut delays must complete within the measurement.
            let last_start = Instant::now() + plan.warmup + plan.measured - INTERVAL;
            let writer = scope.spawn(|| load::run(&running.target, plan, || running.cpu_seconds()));
            thread::sleep(plan.warmup + INTERVAL / 2);
            loop {
                self.take(running.target.endpoints[0], groups)?;
                thread::sleep(INTERVAL);
                if Instant::now() > last_start {
                    break writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                }
            }
        })
    }

    fn publish(self, groups: usize, report: &mut TxnReport) {
        let (completed, attempts) = (self.millis.len(), self.attempts);
        let total = completed as u64 + self.failed.count;
        if total == 0 {
            return;
        }
        let longest = self.millis.iter().copied().fold(0.0, f64::max);
        report.note(format!(
            "cuts of {groups} groups: {completed} of {total} completed, in {attempts} attempts; \
             median {} ms, longest {} ms",
            shown(median(self.millis.iter().copied())),
            shown(longest)
        ));
        let name = format!("cuts of {groups} groups");
        report.add(&format!("{name}, duration"), OURS, MAX.unit, self.millis);
        let (what, share) = (format!("{name}, completed"), 100.0 * completed as f64 / total as f64);
        report.add(&what, OURS, ("%", Better::More), vec![share]);
        report.ask(what, Asked::Figure(100.0));
        report.check(&name, self.failed.first.map_or(Ok(()), |text| Err(BenchError::Answer(text))));
    }
}

pub(super) fn run(args: &TxnArgs, report: &mut TxnReport) {
    for &groups in &args.cut_groups {
        let (name, mut cuts) = (format!("writes during cuts of {groups} groups"), Cuts::default());
        let result = measure(args, groups, &name, &mut cuts, report);
        report.check(&name, result);
        let [longest, _] = [MAX, P99].map(|metric| report.publish(&name, metric));
        if groups <= PAUSE_GOAL_GROUPS {
            report.ask(longest, Asked::Figure(20.0));
        }
        cuts.publish(groups, report);
    }
}

/// Runs all rounds on one cluster.
fn measure(
    args: &TxnArgs,
    groups: usize,
    name: &str,
    cuts: &mut Cuts,
    report: &mut TxnReport,
) -> Result<(), BenchError> {
    let scratch = args.nodes.scratch("txn")?;
    let mut running = args.nodes.start(&scratch, groups)?.into_running()?;
    let mut plan = args.plan(WRITER);
    plan.measured *= 2;
    for round in 0..args.rounds {
        for who in rotated([NO_CUTS, OURS], round) {
            let result = running.steadily(|running| match who {
                OURS => args.load.undisturbed(" ", || cuts.during(running, &plan, groups)),
                _ => args.measure(running, &running.target, &plan),
            });
            report.record(name, who, WRITER.clients, result);
        }
    }
    Ok(())
}
