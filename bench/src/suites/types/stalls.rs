//! The longest PING while the core that answers it snapshots, moves and deletes a collection.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::fill::{TIMEOUT, TYPES, Type};
use super::{Size, TypesArgs, goal};
use crate::error::BenchError;
use crate::load::{Conversation, Reply, command, key};
use crate::peers::Peer;
use crate::report::{Asked, Better, Figures, Goal, Role, median};

const PING_INTERVAL: Duration = Duration::from_micros(200);
const POLL: Duration = Duration::from_millis(10);
/// The writes after a deletion, each of which frees some pages.
const LATER_PIPELINES: usize = 100;
const PIPELINE: usize = 200;
const PHASES: [&str; 4] = ["idle", "snapshot", "move", "delete"];

pub(super) fn run(args: &TypesArgs, figures: &mut Figures) -> Result<Vec<Goal>, BenchError> {
    let mut goals = Vec::new();
    println!("\n{:<40} {:>12} {:>12}", "longest PING, ms", "median", "maximum");
    for kind in TYPES {
        let rounds = (0..args.rounds).map(|_| measure(args, kind));
        let rounds = rounds.collect::<Result<Vec<_>, _>>()?;
        for (index, phase) in PHASES.into_iter().enumerate() {
            let millis: Vec<f64> = rounds.iter().map(|round| round[index]).collect();
            let what = format!("stall, {}, {phase}", kind.name);
            let maximum = millis.iter().copied().fold(0.0, f64::max);
            println!("{what:<40} {:>12.2} {maximum:>12.2}", median(millis.clone()));
            figures.add(&what, (Role::Ours, Peer::Flaredb.name()), ("ms", Better::Less), millis);
            goals.extend((index > 0).then(|| goal(what, Asked::Figure(5.0))));
        }
    }
    Ok(goals)
}

/// Returns the longest PING of each of [`PHASES`], in milliseconds.
fn measure(args: &TypesArgs, kind: Type) -> Result<[f64; 4], BenchError> {
    let (_scratch, running) = args.start(Peer::Flaredb, Size::OneNode)?;
    let node = running.target.endpoints[0];
    kind.fill(node, 1, args.elements, args.load.bytes)?;
    let control = &mut Conversation::open(node, TIMEOUT)?;
    call(control, "FLARE.ADMIN CREATE 2 1")?;
    poll(|| Ok(ownership(control, 2).is_ok()))?;
    running.come_to_rest();

    let idle = longest_ping(node, || {
        thread::sleep(Duration::from_millis(500));
        Ok(())
    })?;
    let snapshot = longest_ping(node, || snapshot(control))?;
    let moved = longest_ping(node, || hand_off(control))?;
    kind.check_len(control, 0, args.elements)?;
    running.come_to_rest();
    let deleted = longest_ping(node, || {
        call(control, &format!("DEL {}", key(0).escape_ascii()))?;
        write_some(control)
    })?;
    kind.check_len(control, 0, 0)?;
    Ok([idle, snapshot, moved, deleted])
}

fn snapshot(control: &mut Conversation) -> Result<(), BenchError> {
    call(control, "SET other value")?;
    let mut request = |index: u64| {
        let text = call(control, &format!("FLARE.ADMIN SNAPSHOT 1 {index}"))?;
        text.trim().parse::<u64>().map_err(|_| BenchError::Answer(format!("SNAPSHOT: {text}")))
    };
    let newest = request(0)?;
    poll(|| Ok(request(newest + 1)? > newest))
}

/// Moves all slots from group 1 to group 2, and waits until group 1 has dropped its copy.
fn hand_off(control: &mut Conversation) -> Result<(), BenchError> {
    call(control, "FLARE.ADMIN HANDOFF 1 0 16383 2")?;
    poll(|| {
        let source = ownership(control, 1)?;
        if let Some(failure) = source["failure"].as_str() {
            return Err(BenchError::Answer(format!("the handoff failed: {failure}")));
        }
        Ok(source["outgoing"].is_null() && !ownership(control, 2)?["partitions"][0].is_null())
    })
}

fn write_some(control: &mut Conversation) -> Result<(), BenchError> {
    let mut set = Vec::new();
    command(&[b"SET", b"other", b"value"], &mut set);
    let pipeline = set.repeat(PIPELINE);
    for _ in 0..LATER_PIPELINES {
        let replies = control.ask_all(&pipeline, PIPELINE)?;
        if let Some(wrong) = replies.iter().find(|reply| !matches!(reply, Reply::Text(_))) {
            return Err(BenchError::Answer(format!("SET: {wrong:?}")));
        }
    }
    Ok(())
}

fn ownership(control: &mut Conversation, group: u64) -> Result<Value, BenchError> {
    let text = call(control, &format!("FLARE.ADMIN OWNERSHIP {group}"))?;
    serde_json::from_str(&text).map_err(|_| BenchError::Answer(format!("OWNERSHIP: {text}")))
}

/// Sends a command and returns its reply if that is text.
fn call(control: &mut Conversation, line: &str) -> Result<String, BenchError> {
    match control.ask(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())? {
        Reply::Error(text) => Err(BenchError::Answer(format!("{line}: {text}"))),
        reply => Ok(reply.text().unwrap_or_default()),
    }
}

fn poll(mut is_done: impl FnMut() -> Result<bool, BenchError>) -> Result<(), BenchError> {
    let started = Instant::now();
    while !is_done()? {
        if started.elapsed() > TIMEOUT {
            return Err(BenchError::Answer(format!("an admin operation took over {TIMEOUT:?}")));
        }
        thread::sleep(POLL);
    }
    Ok(())
}

fn longest_ping(
    node: SocketAddr,
    work: impl FnOnce() -> Result<(), BenchError> + Send,
) -> Result<f64, BenchError> {
    let mut connection = Conversation::open(node, TIMEOUT)?;
    call(&mut connection, "PING")?;
    thread::scope(|scope| {
        let (worker, mut longest) = (scope.spawn(work), Duration::ZERO);
        while !worker.is_finished() {
            let sent = Instant::now();
            call(&mut connection, "PING")?;
            longest = longest.max(sent.elapsed());
            thread::sleep(PING_INTERVAL);
        }
        worker.join().map_err(|_| BenchError::Usage("the admin thread panicked".to_owned()))??;
        Ok(longest.as_secs_f64() * 1e3)
    })
}
