//! Gives a new node its defaults for good, and turns the autopilot of a new cluster on.

use std::io;
use std::time::Duration;

use crate::autopilot::Record;
use crate::config::Config;
use crate::kv::handoff::register_entry;
use crate::register::{FIRST_HOME, Register};
use crate::server::node::Node;
use crate::server::periodic::Periodic;

/// The interval between attempts, and the time that each waits for its outcome.
const INTERVAL: Duration = Duration::from_millis(250);
/// The pause of a thread that has nothing left to do.
const IDLE: Duration = Duration::from_secs(24 * 3600);

/// Call it once a node has started whose directory [was self-healing](Config::is_self_healing).
/// A founder gets a thread that writes the autopilot's record, unless there is one by then.
pub(super) fn start(config: &Config, node: &Node) -> io::Result<Option<Periodic>> {
    if let Err(error) = config.record_self_healing() {
        tracing::warn!(%error, "failed to record the default of on_wal_corruption; set it");
    }
    if node.joins() || !config.values.initial_autopilot {
        return Ok(None);
    }
    let ((client, server), value) = (node.handles(), first_record(config).encode());
    let (client, entry) = (client.forwarding(), register_entry(&Register { version: 0, value }));
    let attempt = move || {
        if !server.exchange().agent.latest_value().is_empty() {
            return IDLE;
        }
        let view = client.view();
        if server.announce_founder(view) && view.leader(FIRST_HOME).is_some() {
            // The next round sees the record, or tries again.
            let _ = client.write(FIRST_HOME, entry.clone()).wait_timeout(INTERVAL);
        }
        INTERVAL
    };
    Periodic::start_paced("founder", INTERVAL, attempt).map(Some)
}

/// The default policy aims at the default number of groups. It must not undo another choice.
fn first_record(config: &Config) -> Record {
    let mut record = Record::default();
    record.enabled = true;
    if config.groups != 2 * config.cores * config.nodes.len() {
        record.policy.min_groups = config.groups as u64;
    }
    record
}
