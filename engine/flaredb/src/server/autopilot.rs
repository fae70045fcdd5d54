//! The thread that runs a node's [`Autopilot`].

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engine::{Client, Op, Pending};

use super::periodic::Periodic;
use crate::autopilot::Autopilot;
use crate::state::Server;

pub(super) fn start(server: &Arc<Server>, client: &Client) -> std::io::Result<Periodic> {
    let (server, client) = (Arc::clone(server), client.forwarding());
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut autopilot = Autopilot::new(started.as_micros() as u64);
    let mut in_flight: Vec<(u64, Pending)> = Vec::new();
    Periodic::start_paced("autopilot", Duration::from_millis(100), move || {
        let (view, now_ms) = (client.view(), client.view().uptime().as_millis() as u64);
        in_flight.retain(|(ticket, pending)| {
            let outcome = pending.wait_timeout(Duration::ZERO);
            outcome.map(|outcome| autopilot.outcome(*ticket, outcome)).is_none()
        });
        for (ticket, group, op) in autopilot.poll(&server, view, now_ms) {
            let pending = match op {
                Op::Write(entry) => client.write(group, entry),
                Op::Read(query) | Op::ReadHere(query) => client.read(group, query),
                Op::Admin(step) => client.admin(group, *step),
            };
            in_flight.push((ticket, pending));
        }
        Duration::from_millis(autopilot.pause_ms(now_ms))
    })
}
