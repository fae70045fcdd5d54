//! Publishes Sentinel's events when the master changes, and when a node goes down or returns. See
//! decision 0182.

use std::collections::{BTreeMap, BTreeSet};

use engine::{NodeId, NodeView};

use crate::server::maintenance::Maintenance;
use crate::state::sentinel::{Audience, DOWN_AFTER_MS, Instance, MINORITY_DOWN_AFTER_MS, Sentinel};
use crate::state::{Port, Server};

/// Each instance is a node's standalone port.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// A node, or a new address of one, has become known.
    Found(Instance),
    Down(Instance),
    Up(Instance),
    /// An election has replaced this master.
    Replaced(Instance),
    /// The clients of the standalone port must leave this instance. They may use any node.
    Left(Instance),
}

/// An instance that clients may know. After a node has moved, its old address is down.
struct Watched {
    instance: Instance,
    /// Counted in polls, so that a pause of this process does not count.
    down_ms: u64,
    /// It has been connected since it was found, but never up. That is not reported as down.
    is_starting: bool,
    is_reported_down: bool,
    /// The clients of the standalone port have been told to leave it since it was last up.
    is_left: bool,
}

#[derive(Default)]
pub(super) struct SentinelEvents {
    watched: Vec<Watched>,
    elected: Option<Instance>,
    /// The successor to which the clients of the standalone port were sent before an election.
    announced: Option<Instance>,
}

impl SentinelEvents {
    /// Call it every [`Maintenance::INTERVAL_MS`].
    pub(super) fn poll(&mut self, server: &Server, view: &NodeView) {
        if server.standalone_addr().is_none() {
            return;
        }
        let sentinel = Sentinel::new(server, view, Audience { port: Port::Standalone, ip: None });
        let instance = |node| sentinel.instance(node, Port::Standalone);
        let known = Vec::from_iter(view.nodes().iter().filter_map(|node| instance(node.id)));
        let up = Vec::from_iter(known.iter().filter(|it| sentinel.is_up(it.node)).cloned());
        let mut changes = self.watch(&known);
        for watched in &mut self.watched {
            watched.is_starting &= view.is_connected(watched.instance.node);
        }
        if let Some(master) = sentinel.master() {
            let has_majority = 2 * view.disconnected_count() < view.node_count();
            let down_after_ms = if has_majority { DOWN_AFTER_MS } else { MINORITY_DOWN_AFTER_MS };
            changes.extend(self.advance(&up, down_after_ms));
            changes.extend(sentinel.elected().and_then(|elected| self.follow(elected)));
            changes.extend(self.redirect(&master));
            // Other events would name the current addresses of a node that has moved.
            changes.retain(|change| !matches!(change, Change::Down(it) if !known.contains(it)));
        } else {
            // There is no node to send clients to. Losses are reported once there is one.
            self.watched.iter_mut().for_each(|it| it.down_ms = 0);
        }
        changes.iter().for_each(|change| publish(server, view, change));
        self.watched
            .retain(|it| !it.is_starting && !it.is_reported_down || known.contains(&it.instance));
    }

    fn watch(&mut self, known: &[Instance]) -> Vec<Change> {
        let mut changes = Vec::new();
        for instance in known {
            if self.watched.iter().all(|it| it.instance != *instance) {
                changes.push(Change::Found(instance.clone()));
                let instance = instance.clone();
                self.watched.push(Watched {
                    instance,
                    down_ms: 0,
                    is_starting: true,
                    is_reported_down: false,
                    is_left: false,
                });
            }
        }
        changes
    }

    fn follow(&mut self, elected: Instance) -> Option<Change> {
        let previous = self.elected.replace(elected.clone());
        previous.filter(|previous| *previous != elected).map(Change::Replaced)
    }

    /// Returns the moves to `master` for the standalone port: from each lost node, and from an
    /// announced successor that has not been elected.
    fn redirect(&mut self, master: &Instance) -> Vec<Change> {
        let is_elected = self.elected.as_ref() == Some(master);
        let mut changes = Vec::new();
        for watched in &mut self.watched {
            let is_announced = self.announced.as_ref() == Some(&watched.instance);
            let is_replaced = is_announced && is_elected && watched.instance != *master;
            // One event serves for a loss and for the election that it causes.
            watched.is_left &= watched.down_ms > 0;
            if (watched.is_reported_down || is_replaced) && !watched.is_left {
                watched.is_left = true;
                changes.push(Change::Left(watched.instance.clone()));
            }
        }
        if is_elected {
            self.announced = None;
        } else if !changes.is_empty() {
            self.announced = Some(master.clone());
        }
        changes
    }

    /// Counts one interval, and returns the changes to report.
    fn advance(&mut self, up: &[Instance], down_after_ms: u64) -> Vec<Change> {
        let mut changes = Vec::new();
        for watched in &mut self.watched {
            let is_up = up.contains(&watched.instance);
            watched.is_starting &= !is_up;
            let is_missed = !is_up && !watched.is_starting;
            watched.down_ms =
                if is_missed { watched.down_ms + Maintenance::INTERVAL_MS } else { 0 };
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

/// Tells the clients of this node's Sentinel port and standalone port.
fn publish(server: &Server, view: &NodeView, change: &Change) {
    let mut audiences = BTreeMap::<Audience, BTreeSet<u64>>::new();
    for (id, client) in server.clients().iter() {
        if matches!(client.port, Port::Sentinel | Port::Standalone) {
            audiences.entry(client.audience()).or_default().insert(*id);
        }
    }
    for (audience, clients) in audiences {
        let sentinel = Sentinel::new(server, view, audience);
        let Some(master) = sentinel.master() else { continue };
        let name = server.sentinel_name();
        for (channel, text) in (Events { sentinel, view, name, master }).of(change, audience.port) {
            server.pubsub().publish_sentinel_event(channel, &text, &clients);
        }
    }
}

/// The channel and the text of an event.
type Event = (&'static str, String);

/// Writes events in Sentinel's formats, with the addresses that one audience knows.
struct Events<'a> {
    sentinel: Sentinel<'a>,
    view: &'a NodeView,
    name: &'a str,
    master: Instance,
}

impl Events<'_> {
    fn of(&self, change: &Change, port: Port) -> Vec<Event> {
        match change {
            Change::Down(lost) => self.about("+sdown", lost.node),
            Change::Up(returned) => self.about("-sdown", returned.node),
            Change::Left(old) if port == Port::Standalone => vec![self.switch(old)],
            Change::Found(found) if port == Port::Sentinel => {
                let replica = self.replica(found.node).map(|text| ("+slave", text));
                let sentinel = self.sentinel(found.node).map(|text| ("+sentinel", text));
                replica.into_iter().chain(sentinel).collect()
            }
            Change::Replaced(old) if port == Port::Sentinel => {
                let epoch = ("+new-epoch", self.sentinel.epoch().to_string());
                let replicas = self.sentinel.replicas(self.master.node).into_iter();
                let texts = replicas.filter_map(|replica| self.replica(replica.node));
                let found = texts.map(|text| ("+slave", text));
                [epoch, self.switch(old)].into_iter().chain(found).collect()
            }
            Change::Left(_) | Change::Found(_) | Change::Replaced(_) => Vec::new(),
        }
    }

    fn switch(&self, old: &Instance) -> Event {
        ("+switch-master", format!("{} {} {}", self.name, words(old), words(&self.master)))
    }

    /// Returns an event for each role of a node.
    fn about(&self, channel: &'static str, node: NodeId) -> Vec<Event> {
        let master = (node == self.master.node)
            .then(|| format!("master {} {}", self.name, words(&self.master)));
        let texts = [master, self.replica(node), self.sentinel(node)];
        texts.into_iter().flatten().map(|text| (channel, text)).collect()
    }

    fn replica(&self, node: NodeId) -> Option<String> {
        let replica = self.sentinel.replica(node).filter(|_| node != self.master.node)?;
        Some(self.details(&format!("slave {}", replica.address), &replica))
    }

    fn sentinel(&self, node: NodeId) -> Option<String> {
        let other = self.sentinel.sentinel(node).filter(|_| node != self.view.node())?;
        Some(self.details(&format!("sentinel {}", other.run_id(self.view)), &other))
    }

    fn details(&self, title: &str, instance: &Instance) -> String {
        format!("{title} {} @ {} {}", words(instance), self.name, words(&self.master))
    }
}

fn words(instance: &Instance) -> String {
    format!("{} {}", instance.address.host(), instance.address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Instance {
        Instance { node: NodeId(2), address: address.parse().unwrap() }
    }

    #[test]
    fn the_standalone_port_announces_each_move_once_and_takes_back_a_premature_one() {
        let [first, second] = ["first:1", "second:1"].map(at);
        let both = [first.clone(), second.clone()];
        let mut events = SentinelEvents::default();
        events.watch(&both);
        let mut poll = |times: usize, up: &[Instance], elected: &Instance| {
            let master = if up.contains(elected) { elected } else { &up[0] };
            events.follow(elected.clone());
            Vec::from_iter((0..times).flat_map(|_| {
                events.advance(up, DOWN_AFTER_MS);
                events.redirect(master)
            }))
        };
        assert_eq!(poll(2, &both, &first), []);
        // The master returns before an election.
        assert_eq!(poll(9, &both[1..], &first), [Change::Left(first.clone())]);
        assert_eq!(poll(9, &both, &first), [Change::Left(second.clone())]);
        // The election follows the loss.
        assert_eq!(poll(9, &both[1..], &first), [Change::Left(first.clone())]);
        assert_eq!(poll(9, &both[1..], &second), []);
        assert_eq!(poll(9, &both, &second), []);
        // The election precedes this node's report of the loss.
        assert_eq!(poll(9, &both[..1], &first), [Change::Left(second.clone())]);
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
