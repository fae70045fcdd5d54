//! Publishes Sentinel's events when a node goes down or returns. Any node may be some client's
//! master, so each loss is a `+switch-master`. See decision 0175.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engine::{NodeId, NodeView};

use crate::server::maintenance::Maintenance;
use crate::state::Server;
use crate::state::sentinel::{Instance, Sentinel};

/// How long a node must be down before clients are told. A redial then moves no client.
const DOWN_AFTER_MS: u64 = 1000;
/// The same while this node reaches no majority. If it is the one that is cut off, it must notice
/// that before it calls clients to itself.
const MINORITY_DOWN_AFTER_MS: u64 = 5000;

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Down(Instance),
    Up(Instance),
}

/// An instance that clients may know. After a node has moved, its old address is down.
struct Watched {
    instance: Instance,
    /// Counted in polls, so that a pause of this process does not count.
    down_ms: u64,
    is_reported_down: bool,
}

#[derive(Default)]
pub(super) struct SentinelEvents {
    watched: Vec<Watched>,
}

impl SentinelEvents {
    /// Call it every [`Maintenance::INTERVAL_MS`].
    pub(super) fn poll(&mut self, server: &Server, view: &NodeView) {
        if server.standalone_addr().is_none() {
            return;
        }
        let sentinel = Sentinel::new(server, view, None);
        let (master, known) = (sentinel.master(), sentinel.instances());
        let up = Vec::from_iter(known.iter().filter(|it| sentinel.is_up(it.node)).cloned());
        self.watch(&known);
        let Some(master) = master else {
            // There is no node to send clients to. Losses are reported once there is one.
            return self.watched.iter_mut().for_each(|it| it.down_ms = 0);
        };
        let has_majority = 2 * view.disconnected_count() < view.node_count();
        let down_after_ms = if has_majority { DOWN_AFTER_MS } else { MINORITY_DOWN_AFTER_MS };
        for change in self.advance(&up, down_after_ms) {
            publish(server, view, &change, master.node);
        }
        self.watched.retain(|it| !it.is_reported_down || known.contains(&it.instance));
    }

    fn watch(&mut self, known: &[Instance]) {
        for instance in known {
            if self.watched.iter().all(|it| it.instance != *instance) {
                let instance = instance.clone();
                self.watched.push(Watched { instance, down_ms: 0, is_reported_down: false });
            }
        }
    }

    /// Counts one interval, and returns the changes to report.
    fn advance(&mut self, up: &[Instance], down_after_ms: u64) -> Vec<Change> {
        let mut changes = Vec::new();
        for watched in &mut self.watched {
            let is_up = up.contains(&watched.instance);
            watched.down_ms = if is_up { 0 } else { watched.down_ms + Maintenance::INTERVAL_MS };
            if is_up && watched.is_reported_down {
                watched.is_reported_down = false;
                changes.push(Change::Up(watched.instance.clone()));
            } else if watched.down_ms >= down_after_ms && !watched.is_reported_down {
                watched.is_reported_down = true;
                changes.push(Change::Down(watched.instance.clone()));
            }
        }
        changes
    }
}

/// Tells the clients of this node's standalone port. The master's address depends on the address at
/// which a client has reached that port.
fn publish(server: &Server, view: &NodeView, change: &Change, master: NodeId) {
    let mut audiences = BTreeMap::<IpAddr, BTreeSet<u64>>::new();
    for (id, client) in server.clients().iter() {
        if let Some(ip) = client.reached_standalone_ip() {
            audiences.entry(ip).or_default().insert(*id);
        }
    }
    for (ip, clients) in audiences {
        let Some(master) = Sentinel::new(server, view, Some(ip)).instance(master) else { continue };
        for (channel, text) in events(view, server.sentinel_name(), change, &master) {
            server.pubsub().publish_sentinel_event(channel, &text, &clients);
        }
    }
}

/// Returns the channel and text of each event, in Sentinel's formats.
fn events(
    view: &NodeView,
    name: &str,
    change: &Change,
    master: &Instance,
) -> Vec<(&'static str, String)> {
    let words = |it: &Instance| format!("{} {}", it.address.host(), it.address.port());
    let (Change::Down(instance) | Change::Up(instance)) = change;
    let (at, master) = (words(instance), words(master));
    let replica = format!("slave {} {at} @ {name} {master}", instance.address);
    let sentinel = format!("sentinel {} {at} @ {name} {master}", instance.run_id(view));
    match change {
        Change::Down(_) => vec![
            ("+switch-master", format!("{name} {at} {master}")),
            ("+sdown", replica),
            ("+sdown", sentinel),
        ],
        Change::Up(_) => vec![("-sdown", replica), ("-sdown", sentinel)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Instance {
        Instance { node: NodeId(2), address: address.parse().unwrap() }
    }

    #[test]
    fn a_loss_a_return_and_a_move_are_reported_once_and_a_redial_is_not() {
        let mut events = SentinelEvents::default();
        let mut poll = |times: usize, up: &[Instance]| {
            events.watch(up);
            Vec::from_iter((0..times).flat_map(|_| events.advance(up, DOWN_AFTER_MS)))
        };
        for _ in 0..2 {
            assert!(poll(1, &[at("old:1")]).is_empty());
            assert!(poll(3, &[]).is_empty());
        }
        assert_eq!(poll(20, &[]), [Change::Down(at("old:1"))]);
        assert_eq!(poll(20, &[at("old:1")]), [Change::Up(at("old:1"))]);
        assert_eq!(poll(20, &[at("new:1")]), [Change::Down(at("old:1"))]);
    }
}
