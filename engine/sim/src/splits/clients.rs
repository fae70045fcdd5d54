//! Clients that read keys, and repeat each write in their sessions until it is acknowledged.

use engine::internal::bare::follower_read;
use engine::{GroupId, Op, Outcome};

use super::host::Caller;
use super::range::{KEYS, Key, SESSION_ACCEPTED, Write, WriteId, take_list};
use super::{Count, SplitEvent};
use crate::cluster::Cluster;
use crate::{NANOS_PER_MS, Nanos};

pub(super) const CLIENTS: usize = 3;
const THINK_MS_MAX: u64 = 250;
const TIMEOUT: Nanos = 600 * NANOS_PER_MS;

#[derive(Clone, Copy)]
struct Request {
    key: Key,
    /// `None` for a read.
    write: Option<Write>,
    started: Nanos,
    /// The writes of the key that any client had seen by then.
    seen: usize,
}

#[derive(Default)]
pub(super) struct Client {
    request: Option<Request>,
    /// When the attempt in flight was sent.
    sent: Option<Nanos>,
    requests: usize,
    /// The group that has last served each key. It may have split since.
    routes: [Option<GroupId>; KEYS as usize],
    /// The number of writes in the last reply for each key.
    seen: [usize; KEYS as usize],
}

impl Cluster {
    pub(super) fn run_range_client(&mut self, client: usize) {
        if self.quiet {
            return;
        }
        self.splits_within(THINK_MS_MAX, SplitEvent::Client(client));
        let Client { request, sent, .. } = self.splits.clients[client];
        let is_done = request.is_none() && self.healed.is_some() && self.unserved_key().is_none();
        if is_done || sent.is_some_and(|sent| self.now < sent + TIMEOUT) {
            return;
        }
        let request = request.unwrap_or_else(|| self.draw_range_request(client));
        let state = &mut self.splits.clients[client];
        (state.request, state.sent) = (Some(request), Some(self.now));
        let route = state.routes[usize::from(request.key)].take();
        // The old replicas of a recovered group may serve until they hear of its successor.
        let route = route.filter(|group| !self.splits.is_abandoned(*group));
        let group = route.unwrap_or_else(|| self.splits.ledger.lock().owner(request.key));
        let op = match request.write {
            Some(write) => Op::Write(write.in_session(client)),
            None => Op::Read(vec![request.key].into()),
        };
        let any = self.rng.index(self.plan.nodes);
        let node = self.leader_of(group).filter(|_| self.rng.one_in(2)).unwrap_or(any);
        let addressed = match (&op, &self.nodes[node].host) {
            (Op::Read(query), Some(host)) if self.plan.leases => {
                follower_read(group, query, &host.view)
            }
            _ => (group, op),
        };
        self.call(node, addressed, Caller::Client { client, group, sent: self.now });
    }

    fn draw_range_request(&mut self, client: usize) -> Request {
        self.stats.operations += 1;
        let any = self.rng.below(KEYS.into()) as Key;
        let key = self.healed.and_then(|_| self.unserved_key()).unwrap_or(any);
        let state = &mut self.splits.clients[client];
        state.requests += 1;
        let id = (state.requests * CLIENTS + client) as WriteId;
        let is_transaction = self.healed.is_none() && self.rng.one_in(10);
        let is_read = self.rng.one_in(if self.plan.leases { 2 } else { 5 });
        let write = (!is_read).then_some(Write { key, id, is_transaction });
        let seen = self.splits.clients.iter().map(|it| it.seen[usize::from(key)]).max();
        Request { key, write, started: self.now, seen: seen.unwrap_or(0) }
    }

    /// Returns a key whose group has taken no write since the faults ended.
    pub(super) fn unserved_key(&self) -> Option<Key> {
        let ledger = self.splits.ledger.lock();
        (0..KEYS).find(|key| self.served.get(&ledger.owner(*key)).copied() <= self.healed)
    }

    pub(super) fn finish_range_request(
        &mut self,
        client: usize,
        (group, sent): (GroupId, Nanos),
        outcome: Outcome,
    ) {
        let state = &mut self.splits.clients[client];
        let awaited = state.sent.take_if(|at| *at == sent).and(state.request);
        let (Some(Request { key, write, started, seen }), Ok(reply)) = (awaited, outcome) else {
            return;
        };
        let prefix = if write.is_some() { SESSION_ACCEPTED } else { &[] };
        let Some(mut reply) = reply.strip_prefix(prefix) else {
            return self.fail(format!("Writes Kept: group {group} has lost session {client}"));
        };
        let (has_moved, is_lost) = (reply.is_empty(), self.healed.is_none() && self.rng.one_in(5));
        if has_moved || is_lost {
            return;
        }
        let list = take_list(&mut reply);
        let slot = usize::from(key);
        (state.request, state.routes[slot], state.seen[slot]) = (None, Some(group), list.len());
        self.stats.answered += 1;

        let mut ledger = self.splits.ledger.lock();
        let shows_write = write.is_none_or(|it| it.is_transaction || list.last() == Some(&it.id));
        if !shows_write || list.len() < seen || !ledger.list(key).starts_with(&list) {
            let all = ledger.list(key);
            let what = format!("Writes Kept: key {key} has {all:?}, but a reply has {list:?}");
            ledger.require(Err(what));
        }
        let Some(write) = write else { return ledger.counts().add(Count::Reads) };
        let was_elsewhere = ledger.applier_of(write.id).is_some_and(|first| first != group);
        ledger.counts().add(Count::Writes);
        ledger.counts().add_if(was_elsewhere, Count::RepeatedElsewhere);
        let served = self.served.entry(group).or_default();
        *served = started.max(*served);
    }
}
