//! The load generator of `flaredb dev --load`: pipelined SET and GET over TCP connections.

mod report;

use std::io::{self, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use server_common::print_line;

use crate::resp::reply::{Reply, put_command};
use crate::server::node::Node;
use crate::slots::slot_of;

/// Connections to each node.
const CONNECTIONS_PER_NODE: usize = 4;
/// Commands sent on a connection before their replies are read.
const PIPELINE: usize = 64;
/// Keys the commands are spread over.
const KEYS: u64 = 100_000;
const VALUE: [u8; 64] = [b'v'; 64];
/// How long a reply may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why the load generator failed. The cluster keeps running.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// A connection failed. Commands in flight may have been applied.
    #[error("load generator connection to {addr} failed: {error}")]
    Connection {
        /// The node.
        addr: SocketAddr,
        /// The underlying I/O error.
        error: io::Error,
    },
}

/// Counters shared by all connections.
#[derive(Debug, Default)]
struct Counters {
    replies: AtomicU64,
    errors: AtomicU64,
    /// Commands whose leader or group had changed since they were sent.
    redirected: AtomicU64,
}

/// Generates load for `duration` or until `stop` is set. Prints throughput every second and a
/// report at the end.
///
/// # Errors
/// Fails if a connection fails.
pub(crate) fn drive(
    nodes: &[Node],
    duration: Duration,
    stop: &AtomicBool,
) -> Result<(), LoadError> {
    let counters = Counters::default();
    let ended = AtomicBool::new(false);
    let before = report::CoreStats::of(nodes);
    let started = Instant::now();
    let mut latencies = Vec::new();
    let mut failed = None;
    std::thread::scope(|scope| {
        let mut workers = Vec::new();
        for node in nodes {
            for number in 0..CONNECTIONS_PER_NODE {
                let (counters, ended) = (&counters, &ended);
                let worker = scope.spawn(move || work(node, number, counters, ended));
                workers.push((node.view().node(), worker));
            }
        }
        watch(nodes, duration, stop, &counters);
        ended.store(true, Ordering::Relaxed);
        for (node, worker) in workers {
            match worker.join() {
                Ok(Ok(histogram)) => latencies.push((node, histogram)),
                Ok(Err(error)) => failed = Some(error),
                Err(_) => {}
            }
        }
    });
    let elapsed = started.elapsed();
    report::print(nodes, &before, &latencies, elapsed);
    print_line!("errors        {}", counters.errors.load(Ordering::Relaxed));
    match counters.redirected.load(Ordering::Relaxed) {
        0 => {}
        redirected => print_line!("redirected    {redirected} (leader changes or handoffs)"),
    }
    failed.map_or(Ok(()), Err)
}

/// Prints a line each second until `duration` has passed, `stop` is set or a node has failed.
fn watch(nodes: &[Node], duration: Duration, stop: &AtomicBool, counters: &Counters) {
    let started = Instant::now();
    let totals = || {
        let writes = report::CoreStats::of(nodes).iter().map(|f| f.wal_writes).sum::<u64>();
        (Instant::now(), counters.replies.load(Ordering::Relaxed), writes)
    };
    let mut before = totals();
    let mut second = 1;
    while started.elapsed() < duration {
        if stop.load(Ordering::Relaxed) || nodes.iter().any(|node| !node.is_running()) {
            return;
        }
        let next = Duration::from_secs(second).min(duration);
        let left = next.saturating_sub(started.elapsed());
        if left > POLL_INTERVAL {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        std::thread::sleep(left);
        let now = totals();
        let errors = counters.errors.load(Ordering::Relaxed);
        let seconds = (now.0 - before.0).as_secs_f64().max(1e-9);
        let rate = |now: u64, before: u64| (now - before) as f64 / seconds;
        print_line!(
            "{:>6.1} s  {:>9.0} ops/s  {:>7.0} wal writes/s  {errors} errors",
            started.elapsed().as_secs_f64(),
            rate(now.1, before.1),
            rate(now.2, before.2),
        );
        before = now;
        second += 1;
    }
}

/// One connection: half the commands write, half read, each to a key that the node leads now.
fn work(
    node: &Node,
    number: usize,
    counters: &Counters,
    ended: &AtomicBool,
) -> Result<Option<Histogram<u64>>, LoadError> {
    let view = node.view();
    let Some(addr) = view.node_spec(view.node()).and_then(|spec| spec.client_addr) else {
        return Ok(None);
    };
    let failed = |error| LoadError::Connection { addr, error };
    let mut stream = TcpStream::connect(addr).map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).map_err(failed)?;
    let mut histogram = histogram();
    let mut random = (view.node().0 << 32) | (number as u64 + 1);
    let (mut output, mut input) = (Vec::new(), Vec::new());
    let slots = node.server().slot_table();
    while !ended.load(Ordering::Relaxed) {
        output.clear();
        let mut sent = 0;
        let mut tries = 0;
        while sent < PIPELINE && tries < PIPELINE * 64 {
            tries += 1;
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(0x9e37_79b9);
            let key = format!("load:{}", (random >> 33) % KEYS);
            let group = slots.group_of(slot_of(key.as_bytes()));
            if view.leader(group) != Some(view.node()) {
                continue;
            }
            match sent % 2 {
                0 => put_command(&mut output, &[b"SET", key.as_bytes(), &VALUE]),
                _ => put_command(&mut output, &[b"GET", key.as_bytes()]),
            }
            sent += 1;
        }
        if sent == 0 {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        }
        let started = Instant::now();
        stream.write_all(&output).map_err(failed)?;
        read_replies(&mut stream, &mut input, sent, counters).map_err(failed)?;
        let micros = started.elapsed().as_micros() as u64;
        if let Some(histogram) = &mut histogram {
            histogram.saturating_record_n(micros, sent as u64);
        }
        counters.replies.fetch_add(sent as u64, Ordering::Relaxed);
    }
    Ok(histogram)
}

/// Microseconds up to the longest a reply may take; none only if these constants were wrong.
fn histogram() -> Option<Histogram<u64>> {
    Histogram::new_with_bounds(1, REPLY_TIMEOUT.as_micros() as u64, 3).ok()
}

/// Reads the given number of replies, and counts the errors among them.
fn read_replies(
    stream: &mut TcpStream,
    input: &mut Vec<u8>,
    expected: usize,
    counters: &Counters,
) -> io::Result<()> {
    let (mut seen, mut used) = (0, 0);
    let mut chunk = [0; 16 * 1024];
    loop {
        while seen < expected {
            let parsed = Reply::parse(&input[used..]).map_err(io::Error::other)?;
            let Some((reply, length)) = parsed else { break };
            if let Reply::Error(text) = &reply {
                let moved = text.starts_with(b"MOVED ");
                let count = if moved { &counters.redirected } else { &counters.errors };
                count.fetch_add(1, Ordering::Relaxed);
            }
            used += length;
            seen += 1;
        }
        if seen == expected {
            input.drain(..used);
            return Ok(());
        }
        let length = stream.read(&mut chunk)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        input.extend_from_slice(&chunk[..length]);
    }
}
