//! Memory per key and restart time of one FlareDB node or one Redis.

use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::point::Point;
use super::{BASE_GROUPS, ScaleArgs};
use crate::error::BenchError;
use crate::load::{self, Reply, ask};
use crate::peers::{FlaredbOptions, Peer};
use crate::process::Scratch;

/// The WAL releases its cache after 5 s without writes.
const WAL_CACHE_RELEASE: Duration = Duration::from_secs(6);
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Footprint {
    pub(super) peer: Peer,
    pub(super) keys: u64,
    /// The growth of resident memory, divided by the keys.
    pub(super) bytes_per_key: f64,
    /// From the start of the process after `kill -9` until it has every key.
    pub(super) restart_seconds: f64,
}

pub(super) fn measure(args: &ScaleArgs, peer: Peer, keys: u64) -> Result<Footprint, BenchError> {
    let scratch = Scratch::new(&args.dir, "footprint")?;
    let options = FlaredbOptions { single: true, ..args.flaredb(BASE_GROUPS) };
    let running = peer.start(scratch.path(), &options)?;
    running.come_to_rest();
    let empty = running.resident_bytes();
    load::fill(&running.target, &args.plan(Point { keys, ..args.base() }))?;
    if peer == Peer::Flaredb {
        thread::sleep(WAL_CACHE_RELEASE);
    }
    let bytes_per_key = running.resident_bytes().saturating_sub(empty) as f64 / keys as f64;
    drop(running);

    let started = Instant::now();
    let running = peer.start(scratch.path(), &options)?;
    loop {
        let size = ask(running.target.endpoints[0], &[b"DBSIZE"])?;
        if size == Reply::Integer(keys as i64) {
            let restart_seconds = started.elapsed().as_secs_f64();
            return Ok(Footprint { peer, keys, bytes_per_key, restart_seconds });
        }
        if started.elapsed() > RESTART_TIMEOUT {
            return Err(BenchError::Answer(format!(
                "DBSIZE after a restart: {size:?}, not {keys}"
            )));
        }
        thread::sleep(POLL);
    }
}
