//! The connections of a remote client: which to open, which to give up, and which gets a key.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::call::Call;
use super::{Action, Target};
use crate::bounds::{KeyRange, is_before};
use crate::remote::messages::{
    self, Cluster, Hello, PREFACE, Refusal, Routes, Status, ToNode, VERSION,
};

/// The time to resolve a name, to connect, and to get the first status.
const OPEN_TIMEOUT_MS: u64 = 10_000;
/// A node that sends nothing for this long after a ping is given up.
const REPLY_TIMEOUT_MS: u64 = 3000;
/// A ping also fetches the routes.
const PING_INTERVAL_MS: u64 = 1000;
/// Well within the time after which a node closes a silent connection.
const IDLE_PING_INTERVAL_MS: u64 = 15_000;
const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 2000;

#[derive(Debug)]
struct Connection {
    target: Target,
    output: Vec<u8>,
    /// The latest status, and when it has arrived. The connection is *open* once it has one.
    status: Option<(Status, u64)>,
    routes: Arc<Routes>,
    ping_ms: u64,
    /// The node must have sent something by then.
    reply_due_ms: Option<u64>,
}

impl Connection {
    fn status(&self) -> Option<&Status> {
        self.status.as_ref().map(|(status, _)| status)
    }

    fn is_healthy(&self) -> bool {
        self.status().is_some_and(|status| !status.is_isolated)
    }
}

/// The attempts on a target since it was last open.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    next_ms: u64,
    latest: Option<Refusal>,
}

/// Connections are known by numbers that are never reused.
#[derive(Debug)]
pub(super) struct Connections {
    seeds: usize,
    token: String,
    service: &'static str,
    /// Spreads the connections and retries of different clients.
    nonce: u64,
    by_number: BTreeMap<u64, Connection>,
    last_number: u64,
    failures: BTreeMap<Target, Failures>,
    cluster: Option<Cluster>,
    /// The led ranges of all connections, by their starts.
    leaders: BTreeMap<Bytes, (KeyRange, u64)>,
}

impl Connections {
    pub(super) fn new(seeds: usize, (token, service): (String, &'static str), nonce: u64) -> Self {
        let (by_number, last_number, failures, cluster, leaders) = Default::default();
        Self { seeds, token, service, nonce, by_number, last_number, failures, cluster, leaders }
    }

    pub(super) fn output(&mut self, number: u64) -> Option<&mut Vec<u8>> {
        self.by_number.get_mut(&number).map(|connection| &mut connection.output)
    }

    /// Does nothing if the connection has been closed.
    pub(super) fn send(&mut self, number: u64, message: &ToNode) {
        self.output(number).into_iter().for_each(|output| messages::append(output, message));
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.by_number.contains_key(&number)
    }

    pub(super) fn is_any_open(&self) -> bool {
        self.by_number.values().any(|connection| connection.status.is_some())
    }

    /// Returns whether calls should go there: it is open, and no other node is better connected.
    pub(super) fn is_usable(&self, number: u64) -> bool {
        self.by_number.get(&number).is_some_and(|connection| {
            connection.is_healthy() || connection.status.is_some() && !self.is_any_healthy()
        })
    }

    fn is_any_healthy(&self) -> bool {
        self.by_number.values().any(Connection::is_healthy)
    }

    /// Returns whether it is usable, and its node has the version that `call` needs.
    pub(super) fn can_carry(&self, number: u64, call: &Call) -> bool {
        let status = self.by_number.get(&number).and_then(Connection::status);
        self.is_usable(number) && status.is_some_and(|it| it.version >= call.version_min())
    }

    /// Returns the newest version of the protocol that all connected nodes have.
    pub(super) fn common_version(&self) -> u8 {
        let statuses = self.by_number.values().filter_map(Connection::status);
        statuses.map(|status| status.version).fold(VERSION, u8::min)
    }

    /// Returns the connection to the leader of the call's key, or else any that can carry it. It
    /// prefers any to the one that has just `failed` the call.
    pub(super) fn choose(&self, call: &Call, failed: Option<u64>) -> Option<u64> {
        let is_wanted = |number: &u64| Some(*number) != failed && self.can_carry(*number, call);
        let key = call.key();
        let below = self.leaders.range::<[u8], _>((Unbounded, Included(key))).next_back();
        let leader = below.filter(|(_, (range, _))| is_before(key, range.end())).map(|it| it.1.1);
        leader.filter(is_wanted).or_else(|| {
            let wanted = || self.by_number.keys().copied().filter(is_wanted);
            let index = self.nonce.checked_rem(wanted().count() as u64);
            index.map_or(failed.filter(|it| self.can_carry(*it, call)), |it| {
                wanted().nth(it as usize)
            })
        })
    }

    /// Returns the status of an open connection, and the node's current time for request IDs.
    pub(super) fn status(&self, number: u64, now_ms: u64) -> Option<(&Status, u64)> {
        let (status, at_ms) = self.by_number.get(&number)?.status.as_ref()?;
        Some((status, status.unix_ms.saturating_add(now_ms - at_ms)))
    }

    pub(super) fn note_bytes(&mut self, number: u64) {
        let open = self.by_number.get_mut(&number).filter(|it| it.status.is_some());
        open.into_iter().for_each(|connection| connection.reply_due_ms = None);
    }

    /// Returns whether the seeds now lead to another cluster. The error is a reason to close.
    pub(super) fn note_status(
        &mut self,
        number: u64,
        mut status: Status,
        now_ms: u64,
    ) -> Result<bool, &'static str> {
        let others = || self.by_number.iter().filter(|it| *it.0 != number).map(|it| it.1);
        if others().filter_map(Connection::status).any(|other| other.node == status.node) {
            return Err("the client is already connected to this node");
        }
        let is_alone = others().all(|other| other.status.is_none());
        let Some(connection) = self.by_number.get_mut(&number) else { return Ok(false) };
        let is_foreign = self.cluster.is_some_and(|known| !known.may_be(status.cluster));
        if is_foreign && !(is_alone && matches!(connection.target, Target::Seed(_))) {
            return Err("the node belongs to another cluster");
        }
        if is_foreign || self.cluster.is_none_or(|known| known.uuid.is_none()) {
            self.cluster = Some(status.cluster);
        }
        if connection.status.is_none() {
            self.failures.remove(&connection.target);
        }
        let routes = status.routes.take();
        (connection.status, connection.reply_due_ms) = (Some((status, now_ms)), None);
        if let Some(routes) = routes {
            connection.routes = routes;
            self.collect_leaders();
        }
        Ok(is_foreign)
    }

    fn collect_leaders(&mut self) {
        self.leaders.clear();
        for (number, connection) in &self.by_number {
            let entry = |range: &KeyRange| (range.start().clone(), (range.clone(), *number));
            self.leaders.extend(connection.routes.led.iter().map(entry));
        }
    }

    pub(super) fn remove(&mut self, number: u64, refusal: Refusal, now_ms: u64) {
        let Some(Connection { target, .. }) = self.by_number.remove(&number) else { return };
        self.collect_leaders();
        let failures = self.failures.entry(target).or_default();
        let backoff_ms = BACKOFF_MS_MAX.min(BACKOFF_MS_MIN << failures.count.min(8));
        let jitter_ms = self.nonce.rotate_left(number as u32) % backoff_ms;
        failures.next_ms = now_ms + (backoff_ms + jitter_ms) / 2;
        (failures.count, failures.latest) = (failures.count + 1, Some(refusal));
    }

    /// Returns the latest failure of each seed, unless one has none.
    pub(super) fn seed_failures(&self) -> Option<Vec<Refusal>> {
        let latest = |seed| self.failures.get(&Target::Seed(seed))?.latest.clone();
        (0..self.seeds).map(latest).collect()
    }

    /// Sends the pings that are due, and returns the connections whose nodes are silent.
    pub(super) fn check(&mut self, now_ms: u64, is_idle: bool) -> Vec<u64> {
        let interval_ms = if is_idle { IDLE_PING_INTERVAL_MS } else { PING_INTERVAL_MS };
        for connection in self.by_number.values_mut() {
            if connection.reply_due_ms.is_none() && now_ms >= connection.ping_ms + interval_ms {
                messages::append(&mut connection.output, &ToNode::<()>::Ping);
                (connection.ping_ms, connection.reply_due_ms) =
                    (now_ms, Some(now_ms + REPLY_TIMEOUT_MS));
            }
        }
        let is_silent = |it: &Connection| it.reply_due_ms.is_some_and(|due_ms| now_ms >= due_ms);
        self.by_number.iter().filter(|it| is_silent(it.1)).map(|it| *it.0).collect()
    }

    /// Connects to each member and, while none of them is healthy, to the seeds.
    pub(super) fn dial(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let connections = || self.by_number.values();
        let is_open = |node| connections().any(|it| it.status().is_some_and(|it| it.node == node));
        let members = connections().flat_map(|connection| &connection.routes.members);
        let members = members.filter(|member| !is_open(member.node)).cloned().map(Target::Member);
        let seeds = (0..self.seeds).filter(|_| !self.is_any_healthy()).map(Target::Seed);
        let wanted = Vec::from_iter(members.chain(seeds));
        self.failures.retain(|target, _| wanted.contains(target));
        for target in wanted {
            let is_opening = |it: &Connection| it.target == target && it.status.is_none();
            let is_due = self.failures.get(&target).is_none_or(|it| now_ms >= it.next_ms);
            if is_due && !self.by_number.values().any(is_opening) {
                actions.push(Action::Open(self.add(target.clone(), now_ms), target));
            }
        }
    }

    fn add(&mut self, target: Target, now_ms: u64) -> u64 {
        let mut output = PREFACE.to_vec();
        let (token, service) = (self.token.clone(), Some(self.service.to_owned()));
        messages::append(&mut output, &Hello { version: VERSION, token, service });
        let (routes, reply_due_ms) = (Arc::default(), Some(now_ms + OPEN_TIMEOUT_MS));
        let connection =
            Connection { target, output, status: None, routes, ping_ms: now_ms, reply_due_ms };
        self.last_number += 1;
        self.by_number.insert(self.last_number, connection);
        self.last_number
    }
}
