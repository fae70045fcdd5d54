//! The thread that runs a node's [`Autopilot`].

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use engine::Client;

use super::periodic::{InFlight, Periodic};
use crate::autopilot::Autopilot;
use crate::state::Server;

pub(super) fn start(server: &Arc<Server>, client: &Client) -> std::io::Result<Periodic> {
    let (server, client) = (Arc::clone(server), client.forwarding());
    let started = UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut autopilot = Autopilot::new(started.as_micros() as u64);
    let mut in_flight = InFlight::default();
    Periodic::start_paced("autopilot", Duration::from_millis(100), move || {
        let (view, now_ms) = (client.view(), client.view().uptime().as_millis() as u64);
        in_flight.collect(Duration::ZERO, |ticket, outcome| autopilot.outcome(ticket, outcome));
        in_flight.send(&client, autopilot.poll(&server, view, now_ms));
        Duration::from_millis(autopilot.pause_ms(now_ms))
    })
}
