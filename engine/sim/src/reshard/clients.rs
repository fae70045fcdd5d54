//! Redis Cluster clients. Each sends one pipeline at a time, follows MOVED and resends refused
//! requests. A FLARE.ONCE write is also resent after an unknown outcome, or after its reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flaredb::kv::session_number;
use flaredb::resp::reply::Reply;

use super::connection::{Peer, Replies, Words, words};
use super::final_checks::Phase;
use super::history::{Action, CLIENTS, Operation, Order, display};
use super::model::{KEYS, NO_SUCH_KEY, key_name};
use super::{Count, ReshardEvent, STARTUP};
use crate::cluster::Cluster;
use crate::node::WALL_START_MS;
use crate::{NANOS_PER_MS, Nanos};

/// This client sends READONLY reads to any node.
const READONLY_CLIENT: usize = 0;
/// The clients from this one on use FLARE.ONCE.
const FIRST_SESSION_CLIENT: usize = 3;
const PIPELINE_MAX: usize = 8;
const TRIES_MAX: u32 = 12;
/// The replies that a session leaves unacknowledged, to request them again later.
const REPLAYS_MAX: usize = 6;

#[derive(Clone, Debug)]
struct Request {
    object: usize,
    action: Action,
    /// The node that a redirect named.
    node: Option<usize>,
    tries: u32,
    /// The write's number in the client's session.
    once: Option<u64>,
    /// The time of the first attempt that had an unknown outcome.
    uncertain_since: Option<Nanos>,
    /// The reply that an earlier attempt got.
    known_reply: Option<Reply>,
}

impl Request {
    fn new(object: usize, action: Action) -> Self {
        let (node, once, uncertain_since, known_reply) = (None, None, None, None);
        Self { object, action, node, tries: 0, once, uncertain_since, known_reply }
    }

    /// `session` is the ID and the first write that may still be resent.
    fn commands(&self, (session, first): (u64, u64)) -> Vec<Words> {
        let steps = self.action.commands().iter().map(|command| command.words(self.object));
        let mut commands = match &self.action {
            Action::Watch { key, .. } => vec![vec!["WATCH".into(), key_name(self.object, *key)]],
            Action::Transaction { .. } => {
                [words("MULTI")].into_iter().chain(steps).chain([words("EXEC")]).collect()
            }
            _ => steps.collect(),
        };
        if let (Some(write), Some(last)) = (self.once, commands.last_mut()) {
            last.splice(..0, words(&format!("FLARE.ONCE {session} {write} {first}")));
        }
        commands
    }

    /// Whether it must be the only request of its pipeline, and cannot move to another connection.
    fn is_bound(&self) -> bool {
        matches!(self.action, Action::Watch { .. } | Action::Transaction { watch: Some(_), .. })
    }
}

/// A request in flight.
struct Sent {
    request: Request,
    segment: usize,
    /// The positions of its replies.
    replies: std::ops::Range<usize>,
}

/// What the replies to a request mean.
pub(super) enum Status {
    Done(Nanos, Reply),
    /// It had no effect. MOVED names a node.
    Refused(Option<usize>),
    /// It had no effect, because its slot left and returned before the pipeline's next request.
    Overtaken,
    Unknown,
    Unexpected,
}

impl Status {
    pub(super) fn of(at: Nanos, reply: &Reply) -> Self {
        let Reply::Error(text) = reply else { return Self::Done(at, reply.clone()) };
        let text = String::from_utf8_lossy(text);
        let port = || text.rsplit(':').next()?.parse::<usize>().ok();
        match text.split(' ').next().unwrap_or_default() {
            "MOVED" => port().map_or(Self::Unexpected, |port| Self::Refused(Some(port - 1))),
            "CLUSTERDOWN" | "LOADING" | "OVERLOADED" | "TRYAGAIN" => Self::Refused(None),
            "UNCERTAIN" => Self::Unknown,
            _ if text.as_bytes() == NO_SUCH_KEY => Self::Done(at, reply.clone()),
            _ if text.starts_with("ERR not executed: the slot moved") => Self::Overtaken,
            _ => Self::Unexpected,
        }
    }
}

#[derive(Default)]
pub(super) struct DataClient {
    /// The requests to send or resend, in order.
    backlog: VecDeque<Request>,
    /// Answered FLARE.ONCE writes.
    replays: VecDeque<Request>,
    in_flight: Vec<Sent>,
    sent_at: Nanos,
    /// How often slots had returned to an earlier owner by then.
    returns: usize,
    node: usize,
    connection: u64,
    last_write: u64,
}

impl DataClient {
    pub(super) fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.in_flight.is_empty()
    }
}

impl Cluster {
    pub(super) fn start_clients(&mut self) {
        self.reshard.clients.resize_with(CLIENTS, DataClient::default);
        for _ in 0..self.reshard_plan().objects {
            let object = self.new_object();
            self.reshard.history.active.push(object);
            for key in 0..KEYS {
                let action = Action::Command(self.creation_of(object, key));
                self.enqueue(1 + object % (CLIENTS - 1), object, action);
            }
        }
        for client in 0..CLIENTS {
            self.schedule(STARTUP, ReshardEvent::Send(Peer::Data(client)));
        }
    }

    /// Reads every key. Each read must succeed.
    pub(super) fn read_everything(&mut self) {
        for object in 0..self.reshard.history.objects.len() {
            for key in 0..KEYS {
                let action = Action::Command(self.read_of(object, key));
                self.enqueue(1 + object % (CLIENTS - 1), object, action);
            }
        }
        for client in 0..CLIENTS {
            self.schedule(self.now, ReshardEvent::Send(Peer::Data(client)));
        }
    }

    fn enqueue(&mut self, client: usize, object: usize, action: Action) {
        self.stats.operations += 1;
        let (c, mut request) = (&mut self.reshard.clients[client], Request::new(object, action));
        if client >= FIRST_SESSION_CLIENT && !request.action.is_read() && !request.is_bound() {
            c.last_write += 1;
            request.once = Some(c.last_write);
        }
        c.backlog.push_back(request);
    }

    fn generate(&mut self, client: usize) {
        let objects = [self.any_object(), self.any_object()];
        if client != READONLY_CLIENT && self.rng.one_in(12) {
            let watch = Action::Watch { id: self.reshard.next_id(), key: self.rng.index(KEYS) };
            return self.enqueue(client, objects[0], watch);
        }
        let c = &mut self.reshard.clients[client];
        if self.rng.one_in(3) {
            c.backlog.extend(c.replays.get(self.rng.index(c.replays.len())).cloned());
        }
        let length = if self.rng.one_in(3) { 1 } else { self.rng.between(2, 6) };
        for _ in 0..length {
            let (object, key) = (objects[usize::from(self.rng.one_in(4))], self.rng.index(KEYS));
            let action = match client {
                READONLY_CLIENT => Action::Command(self.read_of(object, key)),
                _ => self.any_action(object),
            };
            self.enqueue(client, object, action);
        }
    }

    /// The node for the first request of the backlog.
    fn route(&mut self, client: usize, request: &Request) -> usize {
        let slot = self.reshard.history.objects[request.object].slot;
        let owner = self.reshard.ownership.borrow().last_owner(slot);
        let is_informed = client != READONLY_CLIENT && !self.rng.one_in(5);
        let leader = owner.filter(|_| is_informed).and_then(|group| self.leader_of(group));
        match request.action {
            Action::Transaction { watch: Some(_), .. } => self.reshard.clients[client].node,
            _ => request.node.or(leader).unwrap_or_else(|| self.rng.index(self.plan.nodes)),
        }
    }

    pub(super) fn send_requests(&mut self, client: usize) {
        if self.reshard.clients[client].is_idle() && self.has_traffic() {
            self.generate(client);
        }
        let c = &self.reshard.clients[client];
        let Some(first) = c.backlog.front().filter(|_| c.in_flight.is_empty()).cloned() else {
            return;
        };
        let node = self.route(client, &first);
        let connection = self.connect(Peer::Data(client), node);
        let c = &mut self.reshard.clients[client];
        let has_lost_watch = matches!(first.action, Action::Transaction { watch: Some(_), .. })
            && connection != Some(c.connection);
        let Some(connection) = connection.filter(|_| !has_lost_watch) else {
            c.backlog.pop_front();
            self.retry(client, vec![Request { node: None, ..first }]);
            return self.think_for(client, 50);
        };
        let unanswered = c.backlog.iter().chain(&c.replays).filter_map(|request| request.once);
        let session = (session_number(WALL_START_MS, client as u64), unanswered.min().unwrap_or(0));
        let mut segments =
            vec![Vec::from_iter((client == READONLY_CLIENT).then(|| words("READONLY")))];
        let mut replies = segments[0].len();
        while let Some(request) = c.backlog.pop_front() {
            let commands = request.commands(session);
            let (segment, start) = (segments.len() - 1, replies);
            replies += commands.len();
            segments[segment].extend(commands);
            c.in_flight.push(Sent { request, segment, replies: start..replies });
            let fits = |next: &Request| !next.is_bound() && next.node == first.node;
            if c.in_flight.len() == PIPELINE_MAX || !c.backlog.front().is_some_and(fits) {
                break;
            }
            if self.rng.one_in(5) {
                segments.push(Vec::new());
            }
        }
        (c.sent_at, c.node, c.connection) = (self.now, node, connection);
        c.returns = self.reshard.ownership.borrow().returns().len();
        self.send_pipeline(connection, &segments);
    }

    fn think_for(&mut self, client: usize, ms: u64) {
        let at = self.within_ms(ms);
        self.schedule(at, ReshardEvent::Send(Peer::Data(client)));
    }

    /// Puts requests back at the front of the backlog, unless the client gives up on them.
    fn retry(&mut self, client: usize, requests: Vec<Request>) {
        for mut request in requests.into_iter().rev() {
            request.tries += 1;
            let is_watched = matches!(request.action, Action::Transaction { watch: Some(_), .. });
            if request.tries < TRIES_MAX && !is_watched {
                self.reshard.clients[client].backlog.push_front(request);
            } else if self.reshard.phase == Phase::Verifying {
                self.fail(format!("Recovery: reads of {{{}}} fail after healing", request.object));
            } else if let Some(since) = request.uncertain_since {
                self.record_unknown(request, since);
            }
        }
    }

    fn record_unknown(&mut self, request: Request, started: Nanos) {
        let Request { object, action, known_reply, .. } = request;
        if known_reply.is_none() {
            let clock = (self.reshard.clocks.floor_ms(started), u64::MAX);
            let operation = Operation { action, started, reply: None, clock, order: None };
            self.reshard.history.record(object, operation);
        }
    }

    /// The status of one request. Within a transaction, the first refusal decides.
    fn classify_replies(&mut self, sent: &Sent, replies: &Replies) -> Status {
        let mut status = Status::Unknown;
        for (at, reply) in replies.iter().take(sent.replies.end).skip(sent.replies.start) {
            let is_refused = matches!(status, Status::Refused(_));
            if is_refused && matches!(reply, Reply::Error(_)) {
                continue;
            }
            let next = Status::of(*at, reply);
            let is_calm = self.plan.faults.is_empty();
            let is_error = matches!(next, Status::Refused(None) | Status::Unknown);
            if matches!(next, Status::Unexpected) || is_calm && is_error {
                let action = &sent.request.action;
                self.fail(format!("Client Errors: {action:?} got {}", display(reply)));
            }
            let is_queued = *reply == Reply::Status(b"QUEUED".to_vec());
            status = if is_refused && is_queued { status } else { next };
        }
        let is_complete = replies.len() >= sent.replies.end;
        if is_complete || matches!(status, Status::Refused(_)) { status } else { Status::Unknown }
    }

    pub(super) fn requests_answered(&mut self, client: usize, replies: &Replies) {
        let (mut retries, mut pause_ms) = (Vec::new(), 0);
        // The segments and slots with a refusal, and the last acknowledged write to each object.
        let (mut fences, mut writes) = (BTreeSet::new(), BTreeMap::new());
        let started = self.reshard.clients[client].sent_at;
        for sent in std::mem::take(&mut self.reshard.clients[client].in_flight) {
            let status = self.classify_replies(&sent, replies);
            let Sent { mut request, segment, .. } = sent;
            let fence = (segment, self.reshard.history.objects[request.object].slot);
            let is_write =
                !request.action.is_read() && !matches!(request.action, Action::Watch { .. });
            match status {
                Status::Done(at, reply) => {
                    if is_write && fences.contains(&fence) {
                        self.fail(format!(
                            "Pipeline Fence: {:?} of client {client} took effect after a refusal \
                             for slot {}",
                            request.action, fence.1
                        ));
                    }
                    let is_watch = matches!(request.action, Action::Watch { .. });
                    pause_ms = pause_ms.max(if is_watch { 300 } else { 0 });
                    self.complete(client, request, (at, reply), &mut writes);
                }
                Status::Refused(node) => {
                    fences.insert(fence);
                    self.reshard.counts.add(node.map_or(Count::Refused, |_| Count::Moved));
                    pause_ms = pause_ms.max(node.map_or(150, |_| 1 << request.tries.min(7)));
                    retries.push(Request { node, ..request });
                }
                Status::Overtaken => self.check_overtaken(client, fence.1),
                // A fenced write must have no effect, whatever its reply.
                Status::Unknown if !is_write || fences.contains(&fence) => {
                    retries.push(Request { node: None, ..request });
                }
                Status::Unknown if request.once.is_some() => {
                    self.reshard.counts.add(Count::Uncertain);
                    request.uncertain_since.get_or_insert(started);
                    retries.push(Request { node: None, ..request });
                }
                Status::Unknown | Status::Unexpected => {
                    self.reshard.counts.add(Count::Uncertain);
                    self.record_unknown(request, started);
                }
            }
        }
        self.retry(client, retries);
        let think_ms =
            if self.reshard.clients[client].is_idle() { self.think_ms(client) } else { 1 };
        self.think_for(client, think_ms.max(pause_ms));
    }

    fn check_overtaken(&mut self, client: usize, slot: u16) {
        self.reshard.counts.add(Count::Overtaken);
        let since = self.reshard.clients[client].returns;
        if !self.reshard.ownership.borrow().returns()[since..].iter().any(|s| s.contains(slot)) {
            self.fail(format!(
                "Pipeline Order: a later write overtook a request of client {client}, although \
                 slot {slot} did not return to an earlier owner"
            ));
        }
    }

    /// Traffic is dense while a handoff makes progress.
    fn think_ms(&self, client: usize) -> u64 {
        let is_dense = self.now < self.reshard.last_step_at + 8 * self.commit_time();
        let commits = if client == READONLY_CLIENT { 8 } else { 2 };
        if is_dense { commits * self.commit_time() / NANOS_PER_MS } else { 800 }
    }

    /// Ends the pause of the clients when a handoff starts or resumes.
    pub(super) fn wake_clients(&mut self) {
        if self.has_transactions() {
            return self.focus_clients(8);
        } else if self.has_collections() {
            return self.note_handoff_step();
        }
        let last = std::mem::replace(&mut self.reshard.last_step_at, self.now);
        if self.now >= last + 8 * self.commit_time() {
            (0..CLIENTS).for_each(|client| self.think_for(client, 2));
        }
    }

    fn complete(
        &mut self,
        client: usize,
        request: Request,
        (ended, mut reply): (Nanos, Reply),
        writes: &mut BTreeMap<usize, u64>,
    ) {
        let Request { object, ref action, once, uncertain_since, .. } = request;
        let counts = &mut self.reshard.counts;
        match (action, &mut reply) {
            (Action::Command(command), reply) => command.normalize(reply),
            (Action::Transaction { commands, watch }, Reply::Array(replies)) => {
                commands.iter().zip(replies).for_each(|(command, reply)| command.normalize(reply));
                counts.add_if(watch.is_some(), Count::WatchedCommits);
            }
            (Action::Transaction { .. }, _) => counts.add(Count::WatchedAborts),
            _ => {}
        }
        if let Some(known) = &request.known_reply {
            counts.add(Count::OnceReplayed);
            if *known != reply {
                let (known, reply) = (display(known), display(&reply));
                self.fail(format!("Once Replays: {action:?} got {known} first, and then {reply}"));
            }
            return;
        }
        self.stats.answered += 1;
        counts.add_if(uncertain_since.is_some(), Count::OnceResolved);
        counts.add_if(client == READONLY_CLIENT, Count::ReadOnly);
        let (number, clocks) = (self.reshard.next_id(), &self.reshard.clocks);
        let mut started = uncertain_since.unwrap_or(self.reshard.clients[client].sent_at);
        let mut clock = (clocks.floor_ms(started), clocks.ceiling_ms(ended));
        let mut order = None;
        if client == READONLY_CLIENT {
            if !self.plan.has_leases_everywhere() {
                started = clocks.stale_since(started, self.reshard_plan().staleness_ms);
                clock.0 = 0;
            }
        } else if uncertain_since.is_none() && !request.is_bound() {
            order =
                Some(Order { client, number, after: writes.get(&object).copied().unwrap_or(0) });
            writes.extend((!action.is_read()).then_some((object, number)));
        }
        let (action, answer) = (action.clone(), Some((ended, reply.clone())));
        if let Action::Watch { id, .. } = action {
            let transaction = self.any_transaction(object, Some(id));
            self.enqueue(client, object, transaction);
        }
        let operation = Operation { action, started, reply: answer, clock, order };
        self.reshard.history.record(object, operation);
        let replays = &mut self.reshard.clients[client].replays;
        if once.is_some() && self.rng.one_in(4) {
            replays.truncate(REPLAYS_MAX - 1);
            replays.push_front(Request {
                known_reply: Some(reply),
                node: None,
                tries: 0,
                ..request
            });
        }
    }
}
