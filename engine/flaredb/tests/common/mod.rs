//! A cluster of one node in memory: groups with their state machines, and connections to them.

#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "shared by tests that use parts of it"
)]

pub mod commands;
pub mod dump;
pub mod mail;
pub mod one_node;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::{
    ApplyBatch, ConnectionInfo, Entry, GroupId, LogId, NodeId, NodeSpec, NodeView, Op, Outcome,
    Protocol, ProtocolContext, Replies, RequestError, StateMachine, Ticket,
};
use flaredb::kv::{COMMAND_VERSION, Kv};
use flaredb::resp::reply::{Reply, put_command};
use flaredb::slots::placement;
use flaredb::{Connection, Server, Settings};

pub const NODE: NodeId = NodeId(1);
pub const OTHER: NodeId = NodeId(2);

/// One node that leads all groups, unless the test says otherwise.
pub struct Host {
    pub view: NodeView,
    pub server: Arc<Server>,
    pub groups: Vec<Kv>,
    pub logs: Vec<Vec<(LogId, Bytes)>>,
    pub unix_ms: u64,
    /// The steps of all linearizable reads so far.
    pub read_steps: usize,
    connections: u64,
    /// The deferred replies that are complete.
    completed: BTreeMap<(GroupId, LogId), Option<Bytes>>,
}

pub fn settings(groups: usize) -> Settings {
    Settings {
        password: None,
        value_bytes_max: 1 << 20,
        memory_bytes_max: None,
        clients_max: 100,
        groups,
        replicas: 3,
        shards: 1,
        tuning: BTreeMap::new(),
    }
}

impl Host {
    pub fn new(groups: usize) -> Self {
        Self::with(settings(groups))
    }

    pub fn with(settings: Settings) -> Self {
        let spec = |id: NodeId| NodeSpec {
            id,
            peer_addr: SocketAddr::from(([127, 0, 0, 1], 17_000 + id.0 as u16)),
            client_addr: Some(SocketAddr::from(([127, 0, 0, 1], 7000 + id.0 as u16))),
        };
        let groups = settings.groups;
        let view = NodeView::new(
            NODE,
            0xf1a2,
            vec![spec(NODE), spec(OTHER)],
            placement(&[NODE, OTHER], 1, groups, 2),
            1,
            Some(Duration::from_micros(100)),
        );
        for group in view.groups().iter() {
            view.note_leader(group.id, Some(NODE));
        }
        view.note_connected(OTHER, true);
        view.note_command_version(OTHER, COMMAND_VERSION);
        let server = Server::new(settings);
        let machines = view.groups().iter().map(|g| server.state_machine(g.id, 7)).collect();
        Self {
            logs: vec![Vec::new(); groups],
            groups: machines,
            view,
            server,
            unix_ms: 1_700_000_000_000,
            read_steps: 0,
            connections: 0,
            completed: BTreeMap::new(),
        }
    }

    /// Like [`Self::with`], but the groups can run scripts, with no time limit.
    pub fn with_scripts(settings: Settings) -> Self {
        let (groups, mut host) = (1..=settings.groups as u64, Self::with(settings));
        let machine = |id| host.server.state_machine_with_scripts(GroupId(id), 7);
        host.groups = groups.map(machine).collect();
        host.server.disable_script_time_limits();
        host
    }

    pub fn connect(&mut self) -> Client {
        self.connect_from("127.0.0.1:5000".parse().unwrap())
    }

    pub fn connect_standalone(&mut self) -> Client {
        self.open(Connection::standalone, "127.0.0.1:5000".parse().unwrap())
    }

    pub fn connect_from(&mut self, peer: SocketAddr) -> Client {
        self.open(Connection::new, peer)
    }

    fn open(
        &mut self,
        new: fn(ConnectionInfo, Arc<Server>) -> Connection,
        peer: SocketAddr,
    ) -> Client {
        self.connections += 1;
        let info = ConnectionInfo { id: self.connections, peer, shard: 0 };
        Client {
            protocol: new(info, Arc::clone(&self.server)),
            input: BytesMut::new(),
            output: Vec::new(),
            requests: VecDeque::new(),
            forwarded: false,
            closed: false,
        }
    }

    /// Runs a request in its group, and returns the outcome.
    pub fn perform(&mut self, group: GroupId, op: &Op) -> Outcome {
        let place = group.0 as usize - 1;
        let machine = self.groups.get_mut(place).ok_or(RequestError::UnknownGroup(group))?;
        match op {
            Op::Read(query) => {
                if let Some(logged) = machine.admit(op, self.unix_ms).command() {
                    return self.perform(group, &Op::Write(logged.clone()));
                }
                let (mut progress, mut reply) = (engine::ReadProgress::default(), Vec::new());
                loop {
                    self.read_steps += 1;
                    let shared = machine.read_step(query, &mut progress, &mut reply);
                    if !progress.is_suspended() {
                        return Ok(shared.unwrap_or_else(|| reply.into()));
                    }
                }
            }
            Op::ReadHere(query) => {
                let mut reply = Vec::new();
                let shared = machine.read_shared(query, &mut reply);
                Ok(shared.unwrap_or_else(|| reply.into()))
            }
            Op::Write(script)
                if machine.admit(op, self.unix_ms) == engine::Admission::default().evaluate() =>
            {
                let mut writes = std::iter::once(script);
                let mut batch = engine::EvaluationBatch::new(
                    &mut writes,
                    &self.view,
                    self.unix_ms,
                    engine::Staging::COMMAND_BYTES_MAX,
                );
                machine.evaluate(&mut batch);
                let effects = batch.into_replacements().remove(0).expect("a script has effects");
                self.perform(group, &Op::Write(effects))
            }
            Op::Write(entry) => self.apply(group, entry).or_else(|deferred| {
                while self.deliver_mail() {}
                // This host drops early lock requests, so the timer must repeat them.
                if !self.completed.contains_key(&(group, deferred)) {
                    self.apply(group, &self.groups[place].timer_command().unwrap()).unwrap();
                    while self.deliver_mail() {}
                }
                self.take_completed(group, deferred).expect("a transaction without conflicts ends")
            }),
            Op::Admin(step) => Ok(format!("{step:?}").into()),
        }
    }

    /// Applies an entry as its leader would propose it. Returns its ID if the reply is deferred.
    pub fn apply(&mut self, group: GroupId, entry: &Bytes) -> Result<Bytes, LogId> {
        let (machine, log) =
            (&mut self.groups[group.0 as usize - 1], &mut self.logs[group.0 as usize - 1]);
        let admission = machine.admit(&Op::Write(entry.clone()), self.unix_ms);
        if let Some(query) = admission.query() {
            let mut reply = Vec::new();
            machine.read(query, &mut reply);
            return Ok(reply.into());
        }
        let id = LogId::new(engine::Term(1), engine::Index(log.len() as u64 + 1));
        let entries = [Entry::command(id, admission.command().unwrap_or(entry).clone())];
        let mut replies = Replies::default();
        machine.apply(&mut ApplyBatch::new(&entries, &mut replies));
        log.extend(entries.map(|entry| (entry.id, entry.data)));
        self.completed.extend(replies.completed().iter().map(|(id, r)| ((group, *id), r.clone())));
        if replies.deferred().is_empty() {
            Ok(Bytes::copy_from_slice(replies.reply(0)))
        } else {
            Err(id)
        }
    }

    /// Applies the commands that leaders propose when data has expired.
    pub fn propose_deadline_commands(&mut self) {
        for index in 0..self.groups.len() {
            let (kv, now) = (&self.groups[index], self.unix_ms);
            let due = kv.next_deadline().filter(|at| *at <= now);
            if let Some(command) = due.and_then(|_| kv.deadline_command(now)) {
                self.apply(GroupId(index as u64 + 1), &command).unwrap();
            }
        }
    }

    pub fn take_completed(&mut self, group: GroupId, entry: LogId) -> Option<Outcome> {
        self.completed.remove(&(group, entry)).map(|reply| reply.ok_or(RequestError::NoLeader))
    }

    /// Delivers the mail from one group to another. Returns whether there was any.
    pub fn deliver(&mut self, from: u64, to: u64) -> bool {
        let packets = mail::packets(&self.groups[from as usize - 1], from, to, usize::MAX);
        let Some([data, ack]) = packets else { return false };
        self.apply(GroupId(to), &data).unwrap();
        self.apply(GroupId(from), &ack).unwrap();
        true
    }

    /// Delivers one round of mail between all groups. Returns whether there was any.
    pub fn deliver_mail(&mut self) -> bool {
        let outboxes = self.groups.iter().zip(1..).flat_map(|(kv, from)| {
            kv.mailbox().unwrap().destinations().map(move |to| (from, to.0))
        });
        Vec::from_iter(outboxes).into_iter().filter(|(from, to)| self.deliver(*from, *to)).count()
            > 0
    }
}

/// A client's connection, with its requests in flight.
pub struct Client {
    pub protocol: Connection,
    pub input: BytesMut,
    pub output: Vec<u8>,
    pub requests: VecDeque<(GroupId, Op, Ticket)>,
    /// Whether the last outcome led to a forwarded request.
    pub forwarded: bool,
    pub closed: bool,
}

impl Client {
    /// Passes input to the connection. The resulting requests stay in flight.
    pub fn feed(&mut self, host: &Host, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        let mut requests = Vec::new();
        let (output, closed) = (&mut self.output, &mut self.closed);
        let mut context =
            ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
        self.protocol.on_bytes(&mut self.input, &mut context);
        self.requests.extend(requests);
    }

    /// Delivers the outcome of one request.
    pub fn settle(&mut self, host: &Host, ticket: Ticket, outcome: Outcome) {
        let mut requests = Vec::new();
        let (output, closed) = (&mut self.output, &mut self.closed);
        let mut context =
            ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
        self.protocol.on_outcome(ticket, outcome, &mut context);
        self.forwarded = !context.forwarded().is_empty();
        self.requests.extend(requests);
    }

    /// Performs the oldest request. Returns whether there was one.
    pub fn step(&mut self, host: &mut Host) -> bool {
        let Some((group, op, ticket)) = self.requests.pop_front() else {
            return false;
        };
        let outcome = host.perform(group, &op);
        self.settle(host, ticket, outcome);
        true
    }

    /// Takes the output, and lets the connection write the replies that it has held back.
    pub fn take(&mut self, host: &Host) -> Vec<u8> {
        let taken = std::mem::take(&mut self.output);
        self.feed(host, b"");
        taken
    }

    /// Runs until all input is parsed, all requests are complete and all replies are in `output`.
    pub fn run(&mut self, host: &mut Host) {
        let mut taken = Vec::new();
        loop {
            while self.step(host) {}
            let before = self.input.len();
            taken.append(&mut self.take(host));
            let done = self.requests.is_empty() && self.protocol.buffered_bytes() == 0;
            if done && self.input.len() == before {
                break;
            }
        }
        taken.append(&mut self.output);
        self.output = taken;
    }

    /// The raw reply to a command.
    pub fn raw(&mut self, host: &mut Host, args: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_command(&mut bytes, args);
        self.send(host, &bytes)
    }

    /// The raw replies to these bytes.
    pub fn send(&mut self, host: &mut Host, bytes: &[u8]) -> Vec<u8> {
        self.feed(host, bytes);
        self.run(host);
        std::mem::take(&mut self.output)
    }

    /// The reply to a command given as words.
    pub fn ask(&mut self, host: &mut Host, words: &str) -> Reply {
        let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        let raw = self.raw(host, &args);
        let (reply, length) = Reply::parse(&raw).unwrap().expect("a whole reply");
        assert_eq!(length, raw.len(), "more than one reply: {}", raw.escape_ascii());
        reply
    }

    /// The reply to a command as text that is easy to compare.
    pub fn text(&mut self, host: &mut Host, words: &str) -> String {
        show(&self.ask(host, words))
    }
}

/// Parses consecutive replies, which must be complete.
pub fn parse_all(mut bytes: &[u8]) -> Vec<Reply> {
    let mut replies = Vec::new();
    while !bytes.is_empty() {
        let (reply, length) = Reply::parse(bytes).unwrap().expect("a complete reply");
        replies.push(reply);
        bytes = &bytes[length..];
    }
    replies
}

/// A reply as redis-cli would show it, on one line.
pub fn show(reply: &Reply) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Status(word) => text(word),
        Reply::Error(error) => format!("-{}", text(error)),
        Reply::Integer(n) => format!(":{n}"),
        Reply::Bulk(bytes) => format!("'{}'", text(bytes)),
        Reply::Nil => "nil".into(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(k, v)| format!("{}={}", show(k), show(v)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(" "))
        }
    }
}
