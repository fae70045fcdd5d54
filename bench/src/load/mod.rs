//! Load generator: many clients on a few threads, recording the latency of every operation.
//!
//! A client sends a batch of `depth` operations and waits for all replies. In a closed loop it then
//! sends the next batch at once, which finds peak throughput. At a fixed rate, latency counts from
//! a batch's scheduled time even if the previous batch delayed it, which avoids coordinated
//! omission.

mod args;
mod bank;
mod bulk;
mod checked;
mod client;
mod elements;
mod grpc;
mod http;
mod keys;
mod nats;
mod postgres;
mod prepared;
mod record_wire;
mod records;
mod resp;
mod slots;
mod socket;
mod waitaof;
mod wire;
mod workload;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::error::BenchError;
use crate::machine;
use crate::wait::{in_parallel, join};

pub(crate) use args::LoadArgs;
pub(crate) use bank::{BankLoad, BankOp, BankRequest, OPENING_BALANCE};
pub(crate) use bulk::{bulk_slot, bulk_write};
pub(crate) use keys::{Keys, key};
pub(crate) use nats::{STREAMS, request as nats_request};
pub(crate) use postgres::{POSTGRES_TABLES, POSTGRES_USER};
pub(crate) use prepared::Prepared;
pub(crate) use record_wire::decode_request;
pub(crate) use records::{RECORD_BYTES, Request, loaded_records, requests};
pub(crate) use resp::{Connection, Reply, call, command, parse};
pub(crate) use slots::{SLOTS, slot};
pub(crate) use socket::connect;
pub(crate) use wire::{Op, Protocol};
pub(crate) use workload::{Access, Shape, Workload, sample_keys};

/// A run fails if no reply arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A load thread that uses more than this share of a core may be the bottleneck.
const CLIENT_BUSY: f64 = 0.9;
/// The time limit of [`fill`], to which each key adds a millisecond, and its client count.
const FILL_TIMEOUT: Duration = Duration::from_secs(120);
const FILL_CLIENTS: usize = 16;
/// How often [`run_until`] checks its condition.
const POLL: Duration = Duration::from_millis(100);

/// Which endpoint gets an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// Each client uses one endpoint, assigned round-robin.
    PerClient,
    /// The index of the endpoint that leads each slot.
    Slots(Arc<Vec<u8>>),
}

/// The servers that receive a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) endpoints: Vec<SocketAddr>,
    pub(crate) routing: Routing,
    pub(crate) protocol: Protocol,
}

impl Target {
    /// Returns a target whose clients are spread evenly over the endpoints.
    pub(crate) fn spread(endpoints: Vec<SocketAddr>, protocol: Protocol) -> Self {
        Self { endpoints, routing: Routing::PerClient, protocol }
    }
}

/// What an error reply or a wrong reply does to a run. A redirect always ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnError {
    /// The run fails.
    Stop,
    /// It is counted in [`Measured::errors`], and the run continues.
    Count,
}

/// Operations that got an error reply or a wrong reply.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Errors {
    pub(crate) count: u64,
    /// The description of the first one.
    pub(crate) first: Option<String>,
}

impl Errors {
    /// Counts one error.
    pub(crate) fn record(&mut self, description: String) {
        self.merge(Self { count: 1, first: Some(description) });
    }

    /// Adds later errors.
    pub(crate) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first = self.first.take().or(other.first);
    }
}

/// A load and its duration.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) shape: Shape,
    /// RESP pipelines to send in place of the workload's operations.
    pub(crate) prepared: Option<Arc<Prepared>>,
    /// An operation on accounts to send in place of the workload's. The load then waits for its
    /// last replies, so that the balances can be checked.
    pub(crate) bank: Option<Arc<BankLoad>>,
    /// The key distribution.
    pub(crate) access: Access,
    pub(crate) value_bytes: usize,
    /// Whether the values are [`records`], in place of one constant value.
    pub(crate) has_records: bool,
    pub(crate) keys: Keys,
    /// What a failed operation does to the run.
    pub(crate) on_error: OnError,
    pub(crate) threads: usize,
    /// The time before the measurement.
    pub(crate) warmup: Duration,
    /// The duration of the measurement.
    pub(crate) measured: Duration,
}

impl Plan {
    /// Returns a plan for one thread that stops at the first error. It has no duration yet.
    pub(crate) fn new(shape: Shape, keys: Keys, value_bytes: usize) -> Self {
        Self {
            shape,
            prepared: None,
            bank: None,
            access: shape.workload.access(),
            value_bytes,
            has_records: false,
            keys,
            on_error: OnError::Stop,
            threads: 1,
            warmup: Duration::ZERO,
            measured: Duration::ZERO,
        }
    }
}

/// The results of a load. Only `errors` includes the warm-up.
#[derive(Debug)]
pub(crate) struct Measured {
    /// Successful operations.
    pub(crate) ops: u64,
    /// Their latencies in nanoseconds.
    pub(crate) latency: Histogram<u64>,
    pub(crate) elapsed: Duration,
    /// CPU seconds of the servers.
    pub(crate) server_cpu: f64,
    /// CPU seconds of the load threads.
    pub(crate) client_cpu: f64,
    /// CPU seconds of all other processes.
    pub(crate) other_cpu: f64,
    /// CPU seconds stolen by the hypervisor.
    pub(crate) steal: f64,
    /// The operations of the slowest client, divided by the mean of all clients.
    pub(crate) slowest_client: f64,
    /// The longest write of the [control](crate::control), if there was one.
    pub(crate) control_millis: Option<f64>,
    /// Failed operations, including those of the warm-up.
    pub(crate) errors: Errors,
}

impl Measured {
    #[cfg(test)]
    pub(crate) fn in_one_second(ops: u64) -> Self {
        Self {
            ops,
            latency: histogram().unwrap(),
            elapsed: Duration::from_secs(1),
            server_cpu: 1.0,
            client_cpu: 0.0,
            other_cpu: 0.0,
            steal: 0.0,
            slowest_client: 1.0,
            control_millis: None,
            errors: Errors::default(),
        }
    }

    /// Returns the rate of successful operations.
    pub(crate) fn per_second(&self) -> f64 {
        self.ops as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns a quantile of the latency, in milliseconds.
    pub(crate) fn millis(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e6
    }

    /// Returns the cores that other processes and the hypervisor used.
    pub(crate) fn lost_cores(&self) -> f64 {
        (self.other_cpu + self.steal) / self.elapsed.as_secs_f64()
    }
}

/// The measured interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// Returns an empty histogram of nanoseconds up to a minute, with three significant digits.
pub(crate) fn histogram() -> Result<Histogram<u64>, BenchError> {
    Histogram::new_with_bounds(1, 60_000_000_000, 3)
        .map_err(|error| BenchError::Usage(error.to_string()))
}

/// Sends the load to the target. `server_cpu` returns the servers' CPU seconds so far. It is called
/// twice: at the start and at the end of the measurement.
///
/// # Errors
/// A broken connection, an error under [`OnError::Stop`], a stall, or a saturated load generator.
pub(crate) fn run(
    target: &Target,
    plan: &Plan,
    server_cpu: impl Fn() -> f64,
) -> Result<Measured, BenchError> {
    let from = Instant::now() + plan.warmup;
    let window = Window { from, until: from + plan.measured };
    let threads = plan.threads.clamp(1, plan.shape.clients.max(1));
    let stop = AtomicBool::new(false);
    let drive = |thread| client::drive(target, plan, thread, threads, window, &stop);
    let (before, after, parts) = thread::scope(|scope| {
        let workers = scope.spawn(|| in_parallel(0..threads, drive));
        thread::sleep(window.from.saturating_duration_since(Instant::now()));
        let before = usage(&server_cpu);
        thread::sleep(window.until.saturating_duration_since(Instant::now()));
        (before, usage(&server_cpu), join(workers))
    });
    let (mut latency, mut client_cpu) = (histogram()?, 0.0);
    let (mut errors, mut client_ops_min) = (Errors::default(), u64::MAX);
    for part in parts? {
        latency += part.latency;
        client_cpu += part.busy;
        errors.merge(part.errors);
        client_ops_min = client_ops_min.min(part.client_ops_min);
    }
    let server_cpu = after.servers - before.servers;
    let measured = Measured {
        ops: latency.len(),
        slowest_client: client_ops_min as f64 * plan.shape.clients as f64 / latency.len() as f64,
        latency,
        elapsed: plan.measured,
        server_cpu,
        client_cpu,
        other_cpu: (after.busy - before.busy - server_cpu - client_cpu).max(0.0),
        steal: after.steal - before.steal,
        control_millis: None,
        errors,
    };
    check_client(measured, threads)
}

/// Sends the load from one thread, without a warm-up, until `is_done` returns true or
/// `plan.measured` has passed. Returns the latencies in nanoseconds.
///
/// # Errors
/// As [`run`], and any error of `is_done`.
pub(crate) fn run_until(
    target: &Target,
    plan: &Plan,
    mut is_done: impl FnMut() -> Result<bool, BenchError>,
) -> Result<Histogram<u64>, BenchError> {
    let from = Instant::now();
    let (window, stop) = (Window { from, until: from + plan.measured }, AtomicBool::new(false));
    thread::scope(|scope| {
        let worker = scope.spawn(|| client::drive(target, plan, 0, 1, window, &stop));
        let mut done = Ok(false);
        while matches!(done, Ok(false)) && !worker.is_finished() {
            thread::sleep(POLL);
            done = is_done();
        }
        stop.store(true, Ordering::Relaxed);
        let latency = join(worker)?.latency;
        done.map(|_| latency)
    })
}

/// Fails if the load generator was saturated.
fn check_client(measured: Measured, threads: usize) -> Result<Measured, BenchError> {
    let cores = measured.client_cpu / measured.elapsed.as_secs_f64();
    if cores > CLIENT_BUSY * threads as f64 {
        return Err(BenchError::ClientBound { cores, threads, measured: Box::new(measured) });
    }
    Ok(measured)
}

/// Writes every key once, so that there is something to read.
///
/// # Errors
/// As [`run`], and if it takes too long.
pub(crate) fn fill(target: &Target, plan: &Plan) -> Result<(), BenchError> {
    let from = Instant::now();
    let timeout = FILL_TIMEOUT + Duration::from_millis(plan.keys.count());
    let window = Window { from, until: from + timeout };
    let shape = Shape::closed_loop(Workload::Fill, FILL_CLIENTS, 16);
    let plan = Plan { shape, access: Access::Uniform, ..plan.clone() };
    let keys = plan.keys.count();
    let written =
        client::drive(target, &plan, 0, 1, window, &AtomicBool::new(false))?.latency.len();
    if written < keys {
        let seconds = timeout.as_secs();
        let what = format!("only {written} of {keys} keys were written within {seconds} s");
        return Err(BenchError::Reply(what));
    }
    Ok(())
}

/// CPU seconds used so far.
struct Usage {
    servers: f64,
    busy: f64,
    steal: f64,
}

fn usage(server_cpu: &impl Fn() -> f64) -> Usage {
    Usage { servers: server_cpu(), busy: machine::busy_seconds(), steal: machine::steal_seconds() }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    /// Starts a server with a fixed reply. Each connection stalls once, at its 100th command.
    fn server(reply: &'static str, stall: Duration) -> Target {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let endpoints = vec![listener.local_addr().unwrap()];
        thread::spawn(move || {
            for stream in listener.incoming() {
                thread::spawn(move || serve(stream.unwrap(), reply, stall));
            }
        });
        Target { endpoints, routing: Routing::PerClient, protocol: Protocol::Resp }
    }

    fn serve(mut stream: TcpStream, reply: &str, stall: Duration) {
        let (mut chunk, mut answered) = ([0; 4096], 0);
        while let Ok(read @ 1..) = stream.read(&mut chunk) {
            let commands = chunk[..read].iter().filter(|byte| **byte == b'*').count();
            answered += commands;
            if answered == 100 {
                thread::sleep(stall);
            }
            if stream.write_all(reply.repeat(commands).as_bytes()).is_err() {
                break;
            }
        }
    }

    fn plan(rate: Option<f64>) -> Plan {
        let shape = Shape { workload: Workload::Set, clients: 1, depth: 1, rate };
        Plan { measured: Duration::from_millis(900), ..Plan::new(shape, Keys::First(100), 8) }
    }

    #[test]
    fn an_error_answer_is_no_figure() {
        let target = server("-OVERLOADED try again\r\n", Duration::ZERO);
        let error = run(&target, &plan(Some(100.0)), || 0.0).unwrap_err();
        assert!(error.to_string().contains("OVERLOADED"), "{error}");
    }

    #[test]
    fn counted_errors_are_not_operations() {
        let target = server("-OVERLOADED try again\r\n", Duration::ZERO);
        let plan = Plan { on_error: OnError::Count, ..plan(Some(100.0)) };
        let Measured { ops, errors, .. } = run(&target, &plan, || 0.0).unwrap();
        assert_eq!((ops, errors.first.as_deref()), (0, Some("OVERLOADED try again")));
        assert!(errors.count > 1);
    }

    #[test]
    fn a_leader_that_moved_is_told_from_an_error() {
        let target = server("-MOVED 7 127.0.0.1:7002\r\n", Duration::ZERO);
        let error = run(&target, &plan(None), || 0.0).unwrap_err();
        assert!(matches!(error, BenchError::Moved(_)), "{error}");
    }

    #[test]
    fn a_busy_load_generator_is_no_figure() {
        let using = |client_cpu| Measured { client_cpu, ..Measured::in_one_second(1) };
        assert!(check_client(using(0.5), 1).is_ok() && check_client(using(1.5), 2).is_ok());
        let error = check_client(using(0.97), 1).unwrap_err().to_string();
        assert!(error.contains("--threads"), "{error}");
    }

    #[test]
    fn a_stall_counts_for_all_that_it_kept_waiting() {
        let stall = Duration::from_millis(300);
        let found = run(&server("+OK\r\n", stall), &plan(Some(500.0)), || 0.0).unwrap();
        // 150 operations were due in the meantime, half of them at least 150 ms before its end.
        let late = found.latency.count_between(140_000_000, u64::MAX);
        assert!(late >= 50, "{late} of {}", found.latency.len());
    }

    #[test]
    fn every_key_is_filled() {
        fill(&server("+OK\r\n", Duration::ZERO), &plan(None)).unwrap();
    }
}
