//! Memory per key and restart time of one FlareDB node or one Redis.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::point::Point;
use super::{BASE_GROUPS, ScaleArgs};
use crate::error::BenchError;
use crate::load::{Reply, call};
use crate::peers::{Cluster, Peer};
use crate::wait::poll;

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
    let mut cluster = Cluster::start_idle(args.server.one_core(peer, 1, BASE_GROUPS))?;
    let empty = cluster.resident_bytes();
    cluster.fill(&args.plan(Point { keys, ..args.base() }))?;
    let bytes_per_key = cluster.idle_resident_bytes().saturating_sub(empty) as f64 / keys as f64;
    cluster.server(0).kill();

    let started = Instant::now();
    cluster.launch()?;
    poll("all keys after a restart", POLL, RESTART_TIMEOUT, || {
        Ok(call(cluster.client(0), "DBSIZE").is_ok_and(|size| size == Reply::Integer(keys as i64)))
    })?;
    Ok(Footprint { peer, keys, bytes_per_key, restart_seconds: started.elapsed().as_secs_f64() })
}
