//! Simulated clients. Each is sequential, follows redirects, retries operations that were
//! definitely not applied and records other failures as unknown outcomes. Session clients retry
//! every write that got no reply, and it must take effect once.

use std::collections::BTreeMap;

use engine::{GroupId, Outcome, RequestError};

use super::model::Operation;
use super::requests::{decode_reply, watched};
use super::workload::{Action, Command, Current, Exec, Once, Reply, draw_pairs};
use super::{ClientEvent, ClientInput};
use crate::cluster::Cluster;
use crate::faults::Kind;
use crate::node::Input;
use crate::plant::Plant;
use crate::{NANOS_PER_MS, Nanos};

/// Objects are replaced at this interval, which keeps their histories short.
const OBJECT_LIFETIME: Nanos = 4000 * NANOS_PER_MS;
/// The maximum number of retries of one operation.
const TRIES_MAX: u32 = 8;

/// Bounds on the clock of each group, from the timestamps of writes.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    issued_ms: BTreeMap<GroupId, u64>,
    applied_ms: BTreeMap<GroupId, u64>,
}

impl Clocks {
    /// Records that a write with this timestamp may be applied from now on.
    pub(super) fn issued(&mut self, group: GroupId, stamp_ms: u64) {
        let newest = self.issued_ms.entry(group).or_default();
        *newest = stamp_ms.max(*newest);
    }

    /// Records that a write with this timestamp was applied.
    fn applied(&mut self, group: GroupId, stamp_ms: u64) {
        let newest = self.applied_ms.entry(group).or_default();
        *newest = stamp_ms.max(*newest);
    }

    /// Returns a lower bound of the group's clock.
    fn floor(&self, group: GroupId) -> u64 {
        self.applied_ms.get(&group).copied().unwrap_or_default()
    }

    /// Returns an upper bound of the group's clock.
    fn ceiling(&self, group: GroupId) -> u64 {
        self.issued_ms.get(&group).copied().unwrap_or_default()
    }
}

impl Cluster {
    /// Passes a client's request to the shard of its group, or refuses it if the node is down.
    pub(super) fn request(
        &mut self,
        node: usize,
        client: usize,
        ticket: u64,
        group: GroupId,
        action: Action,
    ) {
        let place = self.plan.place_of(node, group);
        if self.nodes[place].host.is_none() {
            let at = self.client_delay();
            let outcome = Some(Err(RequestError::Stopped));
            return self.schedule_client(at, ClientEvent::Reply { client, ticket, outcome });
        }
        self.push_input(place, Input::Client(ClientInput::Request { ticket, group, action }));
    }

    /// Records the timestamp that a node has given to a request.
    pub(super) fn record_stamp(
        &mut self,
        ticket: u64,
        group: GroupId,
        stamp_ms: u64,
        is_read: bool,
    ) {
        if !is_read {
            self.kv.clocks.issued(group, stamp_ms);
        }
        let client = &mut self.kv.clients[(ticket % self.plan.clients as u64) as usize];
        if let Some(current) = client.current.as_mut().filter(|_| client.ticket == ticket) {
            current.stamp_ms = stamp_ms;
        }
    }

    /// Sends the outcome of a request to its client.
    pub(super) fn send_reply(&mut self, ticket: u64, outcome: Outcome) {
        let client = (ticket % self.plan.clients as u64) as usize;
        let at = self.client_delay();
        self.schedule_client(at, ClientEvent::Reply { client, ticket, outcome: Some(outcome) });
    }

    pub(super) fn receive_reply(&mut self, client: usize, ticket: u64, outcome: Option<Outcome>) {
        if self.kv.clients[client].ticket != ticket {
            return;
        }
        let words = [3, ticket, outcome.as_ref().map_or(2, |o| u64::from(o.is_ok()))];
        self.trace.note(self.now, &words, || {
            let action = self.kv.clients[client].current.as_ref().map(|current| &current.action);
            format!("client {client}: {action:?} -> {outcome:?}")
        });
        match outcome {
            Some(Ok(bytes)) => {
                self.watch(client, &bytes);
                self.finish(client, Some((self.now, decode_reply(&bytes))));
            }
            Some(Err(RequestError::NotLeader { leader })) => {
                let group = self.kv.clients[client].group.number() as usize;
                self.kv.clients[client].hints[group] = leader.0 as usize - 1;
                self.try_again(client, 0);
            }
            None | Some(Err(RequestError::Uncertain { .. })) => self.handle_unknown_outcome(client),
            Some(Err(_)) => {
                let group = self.kv.clients[client].group.number() as usize;
                self.kv.clients[client].hints[group] = self.rng.index(self.plan.nodes);
                let wait = self.rng.between(1, 50);
                self.try_again(client, wait);
            }
        }
    }

    fn try_again(&mut self, client: usize, wait_ms: u64) {
        self.kv.clients[client].tries += 1;
        if self.kv.clients[client].tries > TRIES_MAX {
            if self.kv.clients[client].current.as_ref().is_some_and(|current| current.in_doubt) {
                return self.finish(client, None);
            }
            // Every attempt was refused, so the operation is left out of the history.
            self.kv.clients[client].current = None;
            return self.pause(client);
        }
        self.send(client, wait_ms * NANOS_PER_MS);
    }

    /// Handles an unknown outcome. A session client resends its write. Other clients record the
    /// outcome as unknown, and sometimes repeat the write as a new operation.
    fn handle_unknown_outcome(&mut self, client: usize) {
        let random_node = self.rng.index(self.plan.nodes);
        let c = &mut self.kv.clients[client];
        c.hints[c.group.number() as usize] = random_node;
        let current = c.current.as_mut().filter(|current| current.action.once.is_some());
        if let Some(current) = current {
            current.in_doubt = true;
            return self.try_again(client, 1);
        }
        if self.plant == Some(Plant::UnknownMeansAgain) {
            return self.try_again(client, 1);
        }
        if let Some(Current { action, .. }) = self.kv.clients[client].current.clone() {
            let again = !action.is_read() && self.rng.one_in(3);
            self.kv.clients[client].again = again.then(|| (action, self.kv.clients[client].group));
        }
        self.finish(client, None);
    }

    /// Ends the operations in flight to a group that is being destroyed, with unknown outcomes.
    pub(crate) fn abandon(&mut self, group: GroupId) {
        for client in 0..self.kv.clients.len() {
            if self.kv.clients[client].group == group && self.kv.clients[client].current.is_some() {
                self.finish(client, None);
            }
        }
    }

    pub(super) fn time_out_request(&mut self, client: usize, ticket: u64) {
        if self.kv.clients[client].ticket == ticket {
            self.handle_unknown_outcome(client);
        }
    }

    fn finish(&mut self, client: usize, answer: Option<(Nanos, Reply)>) {
        let Some(current) = self.kv.clients[client].current.take() else { return };
        let Current { action, started, floor_ms, stamp_ms, in_doubt } = current;
        let group = self.kv.clients[client].group;
        let (mut floor_ms, mut ceiling_ms) = (floor_ms, u64::MAX);
        if answer.is_some() {
            self.stats.answered += 1;
            self.count_completed(client);
            self.served.insert(group, started);
            if let Some(faults) = &mut self.machine_faults {
                faults.note_served(group, action.is_read(), self.now);
            }
            // An earlier attempt may have taken effect, with an earlier timestamp.
            floor_ms = if in_doubt { floor_ms } else { floor_ms.max(stamp_ms) };
            ceiling_ms = self.kv.clocks.ceiling(group).max(stamp_ms);
            if self.plan.messaging.is_some() {
                // A forwarded write for generation 0 may be retried until it reaches a later one.
                ceiling_ms = ceiling_ms.max(self.kv.clocks.ceiling(GroupId(group.number())));
            }
            if !action.is_read() {
                self.kv.clocks.applied(group, stamp_ms);
            }
        }
        let silent = action.is_read() || self.plant == Some(Plant::UnknownMeansNo);
        if answer.is_some() || !silent {
            let history = self.kv.history.entry(action.object.clone()).or_default();
            history.push(Operation { client, action, started, answer, floor_ms, ceiling_ms });
        }
        self.pause(client);
    }

    fn pause(&mut self, client: usize) {
        self.kv.clients[client].ticket = 0;
        let at = self.now + self.rng.between(0, 2 * self.plan.think_ms) * NANOS_PER_MS;
        self.schedule_client(at, ClientEvent::Think { client });
    }

    pub(super) fn think(&mut self, client: usize) {
        if self.quiet {
            return;
        }
        let again = self.kv.clients[client].again.take().or_else(|| self.exec(client));
        let again = again.filter(|(_, group)| self.lifecycle.has(*group));
        let Some((mut action, group)) = again.or_else(|| self.choose()) else {
            return self.pause(client);
        };
        self.stats.operations += 1;
        let (started, floor_ms) = (self.now, self.kv.clocks.floor(group));
        let c = &mut self.kv.clients[client];
        c.writes += 1;
        let once = |session| Once { session, write: c.writes };
        action.once = c.session.filter(|_| !action.is_read()).map(once);
        c.current = Some(Current { action, started, floor_ms, stamp_ms: 0, in_doubt: false });
        (c.ticket, c.group, c.tries) = (0, group, 0);
        self.send(client, 0);
    }

    /// Saves the values and versions in the reply to a `Watch`, for the client's next transaction.
    fn watch(&mut self, client: usize, bytes: &[u8]) {
        let c = &mut self.kv.clients[client];
        let action = c.current.as_ref().map(|current| &current.action);
        let Some(action) = action.filter(|action| action.command == Command::Watch) else { return };
        c.watched = watched(bytes).map(|watched| (action.clone(), c.group, watched));
    }

    /// Returns the transaction that follows the client's `Watch`, if it has one pending.
    fn exec(&mut self, client: usize) -> Option<(Action, GroupId)> {
        let (action, group, watched) = self.kv.clients[client].watched.take()?;
        let value = format!("{:x}", self.stats.operations).into();
        let pairs = draw_pairs(&value, &mut self.rng);
        let command = Command::Exec(Box::new(Exec { watched, pairs }));
        Some((Action { command, ..action }, group))
    }

    /// Draws an operation. Returns `None` if the group of the drawn object does not exist now.
    fn choose(&mut self) -> Option<(Action, GroupId)> {
        let number = self.rng.below(self.plan.objects.len() as u64);
        let group = *self.lifecycle.active.get(&(1 + number % self.plan.groups))?;
        let kind = self.plan.objects[number as usize];
        let epoch = self.now / OBJECT_LIFETIME;
        let mut value = format!("{:x}", self.stats.operations).into_bytes();
        if self.rng.one_in(20) {
            value.resize(self.plan.value_bytes_max.max(8) as usize, b'.');
        }
        let command = kind.command(value.into(), &mut self.rng);
        let (keys, key) = (kind.keys(), self.rng.index(kind.keys()));
        let object = format!("k{number}-{epoch}-{}", group.generation());
        let hash = kind == Kind::Hash;
        Some((Action { object, keys, key, command, hash, once: None }, group))
    }

    fn send(&mut self, client: usize, wait: Nanos) {
        self.next_ticket += 1;
        let ticket = self.next_ticket * self.plan.clients as u64 + client as u64;
        let timeout = self.rng.between(1500, 4000) * NANOS_PER_MS;
        let at = self.client_delay() + wait;
        let (is_random, random_node) = (self.rng.one_in(16), self.rng.index(self.plan.nodes));
        let is_random = is_random || self.forwards(client);
        let c = &mut self.kv.clients[client];
        c.ticket = ticket;
        let Some(Current { action, .. }) = c.current.clone() else { return };
        let group = c.group;
        let home = c.home.filter(|_| action.is_read() && c.tries == 0);
        // Some requests go to a random node instead of the last known leader.
        let node =
            if is_random { random_node } else { home.unwrap_or(c.hints[group.number() as usize]) };
        self.schedule_client(at, ClientEvent::Request { node, client, ticket, group, action });
        self.schedule_client(at + timeout, ClientEvent::Timeout { client, ticket });
    }
}
