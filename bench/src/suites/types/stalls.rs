//! The longest PING while the core that answers it snapshots, moves and deletes a collection.

use std::thread;
use std::time::{Duration, Instant};

use super::TypesArgs;
use super::fill::{TIMEOUT, TYPES, Type};
use crate::control::Control;
use crate::error::BenchError;
use crate::load::{Connection, Reply, command, key};
use crate::peers::flaredb::{ownership, request_snapshot};
use crate::peers::{Cluster, Peer};
use crate::report::{Bound, CONTROL, MILLIS, OURS, Report};
use crate::wait::{join, poll};

const PING_INTERVAL: Duration = Duration::from_micros(200);
const POLL: Duration = Duration::from_millis(10);
/// The writes after a deletion, each of which frees some pages.
const LATER_PIPELINES: usize = 100;
const PIPELINE: usize = 200;
const PHASES: [&str; 4] = ["idle", "snapshot", "move", "delete"];

pub(super) fn run(args: &TypesArgs, report: &mut Report) -> Result<(), BenchError> {
    for kind in TYPES {
        println!("measuring stalls, {}", kind.name);
        let rounds = (0..args.rounds).map(|_| measure(args, kind));
        let rounds = rounds.collect::<Result<Vec<_>, _>>()?;
        for (index, phase) in PHASES.into_iter().enumerate() {
            let (millis, control) = rounds.iter().map(|round| round[index]).unzip();
            let what = format!("stall, {}, {phase}", kind.name);
            report.add(&what, OURS, MILLIS, millis);
            report.add(&what, CONTROL, MILLIS, control);
            if phase != "idle" {
                report.judge(&what, Bound::Value(5.0));
            }
        }
    }
    Ok(())
}

/// Returns the longest PING of each of [`PHASES`] and the control's longest write, in milliseconds.
fn measure(args: &TypesArgs, kind: Type) -> Result<[(f64, f64); 4], BenchError> {
    let cluster = args.start_single(Peer::Flaredb)?;
    let node = cluster.client(0);
    kind.fill(node, 1, args.elements, args.load.bytes)?;
    let control = &mut Connection::open(node, TIMEOUT)?;
    control.call("FLARE.ADMIN CREATE 2 1")?;
    poll("a leader of group 2", POLL, TIMEOUT, || Ok(ownership(control, 2).is_ok()))?;
    cluster.wait_for_idle_disk();

    let idle = longest_ping(&cluster, || {
        thread::sleep(Duration::from_millis(500));
        Ok(())
    })?;
    let snapshot = longest_ping(&cluster, || snapshot(control))?;
    let moved = longest_ping(&cluster, || hand_off(control))?;
    kind.check_len(control, 0, args.elements)?;
    cluster.wait_for_idle_disk();
    let deleted = longest_ping(&cluster, || {
        control.call(&format!("DEL {}", key(0).escape_ascii()))?;
        write_some(control)
    })?;
    kind.check_len(control, 0, 0)?;
    Ok([idle, snapshot, moved, deleted])
}

fn snapshot(control: &mut Connection) -> Result<(), BenchError> {
    control.call("SET other value")?;
    let newest = request_snapshot(control, 0)?;
    poll("a snapshot", POLL, TIMEOUT, || Ok(request_snapshot(control, newest + 1)? > newest))
}

/// Moves all slots from group 1 to group 2, and waits until group 1 has dropped its copy.
fn hand_off(control: &mut Connection) -> Result<(), BenchError> {
    control.call("FLARE.ADMIN HANDOFF 1 0 16383 2")?;
    poll("the handoff", POLL, TIMEOUT, || {
        let source = ownership(control, 1)?;
        Ok(source["outgoing"].is_null() && !ownership(control, 2)?["partitions"][0].is_null())
    })
}

fn write_some(control: &mut Connection) -> Result<(), BenchError> {
    let mut set = Vec::new();
    command(&[b"SET", b"other", b"value"], &mut set);
    let pipeline = set.repeat(PIPELINE);
    for _ in 0..LATER_PIPELINES {
        let replies = control.pipeline(&pipeline, PIPELINE)?;
        if let Some(wrong) = replies.iter().find(|reply| !matches!(reply, Reply::Text(_))) {
            return Err(BenchError::Reply(format!("SET: {wrong:?}")));
        }
    }
    Ok(())
}

fn longest_ping(
    cluster: &Cluster,
    work: impl FnOnce() -> Result<(), BenchError> + Send,
) -> Result<(f64, f64), BenchError> {
    let mut connection = Connection::open(cluster.client(0), TIMEOUT)?;
    connection.call("PING")?;
    let control = Control::start(cluster.dir(), Duration::ZERO)?;
    thread::scope(|scope| {
        let (worker, mut longest) = (scope.spawn(work), Duration::ZERO);
        while !worker.is_finished() {
            let sent = Instant::now();
            connection.call("PING")?;
            longest = longest.max(sent.elapsed());
            thread::sleep(PING_INTERVAL);
        }
        join(worker)?;
        Ok((longest.as_secs_f64() * 1e3, control.stop()?))
    })
}
