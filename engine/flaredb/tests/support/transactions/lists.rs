//! List-append clients. A list is a string of numbers, each followed by a space.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use linearizability::list_append::{self, Element, History, Key, Summary, Transaction};
use test_support::resp::Reply;

use super::Snapshot;
use super::client::{Client, Request, keys};
use crate::support::client::Outcome;

/// Keys in use at one time. The window advances, so that lists stay short.
const WINDOW: u64 = 12;
const APPENDS_PER_KEY: u64 = 50;
/// Replies that a session leaves unacknowledged, so that it can repeat a write after a handoff.
const REPLIES_KEPT: u64 = 16;

#[derive(Clone, Copy)]
enum Step {
    Append(Key, Element),
    Read(Key),
}

/// The steps of a transaction, and the request that performs them.
struct Plan {
    steps: Vec<Step>,
    request: Request,
}

/// The state that all list-append clients share.
pub(crate) struct Lists {
    began: Instant,
    next_element: AtomicU64,
    next_pipeline: AtomicU64,
    history: Mutex<History>,
}

impl Lists {
    pub(crate) fn new(began: Instant) -> Self {
        let (next_element, next_pipeline, history) = Default::default();
        Self { began, next_element, next_pipeline, history }
    }

    /// Returns the time in microseconds, on the clock of the fault log.
    pub(crate) fn now(&self) -> u64 {
        self.began.elapsed().as_micros().try_into().unwrap()
    }

    /// Returns every key that may have been used so far.
    pub(crate) fn keys(&self) -> Vec<String> {
        keys("list", self.window_start() + WINDOW)
    }

    /// Runs one transaction, or a pipeline of them.
    pub(crate) fn step(&self, client: &mut Client) {
        let count = if client.rng.below(4) == 0 { 2 + client.rng.below(4) } else { 1 };
        let plans: Vec<_> = (0..count).map(|_| self.plan(client)).collect();
        let requests: Vec<_> = plans.iter().map(|plan| plan.request.clone()).collect();
        let (started, mut outcomes) = (self.now(), Vec::new());
        client.pipeline(&requests, |outcome| outcomes.push((outcome, self.now())));

        let pipeline = self.next_pipeline.fetch_add(1, Ordering::Relaxed);
        let port = if client.is_standalone() { "standalone" } else { "cluster" };
        for (plan, (outcome, ended)) in plans.iter().zip(outcomes) {
            let label = format!("{} on a {port} port", plan.request.name());
            if matches!(outcome, Outcome::Known(_)) {
                client.counts.add(&format!("lists: {label}"));
            }
            let mut transaction = plan.transaction(started, ended, &outcome).labelled(label);
            // A cluster port keeps the send order only within a group.
            if client.is_standalone() {
                transaction = transaction.on_connection(pipeline);
            }
            self.history.lock().unwrap().record(transaction);
        }
    }

    /// Runs a write in FLARE.ONCE, and retries it until its outcome is known or `stop` is set.
    pub(crate) fn step_once(&self, client: &mut Client, session: &mut Session, stop: &AtomicBool) {
        let plan = self.plan(client);
        if plan.steps.iter().all(|step| matches!(step, Step::Read(_))) {
            return;
        }
        let first = session.next_sequence.saturating_sub(REPLIES_KEPT);
        let request = plan.request.clone().once(session.id, session.next_sequence, first);
        session.next_sequence += 1;
        let (started, mut uncertain) = (self.now(), false);
        let outcome = loop {
            match client.call(&request) {
                known @ Outcome::Known(_) => break known,
                Outcome::Unknown(_) => uncertain = true,
                Outcome::Refused(_) => {}
            }
            if stop.load(Ordering::Relaxed) {
                break Outcome::Unknown("stopped".to_owned());
            }
        };
        let transaction = plan.transaction(started, self.now(), &outcome).labelled("FLARE.ONCE");
        self.history.lock().unwrap().record(transaction);
        let Outcome::Known(reply) = outcome else { return };
        client.counts.add("lists: FLARE.ONCE");
        if uncertain {
            client.counts.add("lists: FLARE.ONCE retried after an unknown outcome");
        }
        session.completed.push_back((request, reply));
        if session.completed.len() as u64 > REPLIES_KEPT {
            session.completed.pop_front();
        }
        session.repeat_one(client);
    }

    /// Records a read of all keys that began at `started` and has just ended.
    pub(crate) fn record_snapshot(&self, label: &str, started: u64, snapshot: &Snapshot) {
        let mut read = Transaction::new(started, list_append::Outcome::Ok { ended: self.now() })
            .labelled(label);
        for (key, name) in (0..).zip(self.keys()) {
            read = read.read(key, snapshot.get(&name).map_or(Vec::new(), |text| parse(text)));
        }
        self.history.lock().unwrap().record(read);
    }

    /// Panics unless the history is strictly serializable.
    pub(crate) fn check(&self) -> Summary {
        let result = self.history.lock().unwrap().check();
        result.unwrap_or_else(|anomaly| panic!("{anomaly}"))
    }

    fn window_start(&self) -> Key {
        self.next_element.load(Ordering::SeqCst) / APPENDS_PER_KEY
    }

    fn plan(&self, client: &mut Client) -> Plan {
        let first = self.window_start();
        let (kind, count) = (client.rng.below(4), 2 + client.rng.below(3));
        let mut random_step = || {
            let key = first + client.rng.below(WINDOW);
            match client.rng.below(2) {
                0 => Step::Read(key),
                _ => Step::Append(key, self.next_element.fetch_add(1, Ordering::SeqCst)),
            }
        };
        match kind {
            0 => {
                let step = random_step();
                Plan { steps: vec![step], request: step.command() }
            }
            1 => {
                let keys = client.choose(first..first + WINDOW, count);
                let names: Vec<_> = keys.iter().map(|&key| name(key)).collect();
                let steps = keys.into_iter().map(Step::Read).collect();
                Plan { steps, request: Request::on_keys("MGET", &names) }
            }
            _ => {
                let steps: Vec<_> = (0..count).map(|_| random_step()).collect();
                Plan { request: Request::multi(steps.iter().map(|step| step.command())), steps }
            }
        }
    }
}

/// A FLARE.ONCE session.
pub(crate) struct Session {
    id: i64,
    next_sequence: u64,
    /// The latest writes with their replies.
    completed: VecDeque<(Request, Reply)>,
}

impl Session {
    pub(crate) fn open(client: &mut Client) -> Self {
        let id = client.retry(&Request::command(["FLARE.SESSION", "OPEN"])).integer();
        Self { id, next_sequence: 0, completed: VecDeque::new() }
    }

    /// Sends a completed write again. It must get the same reply.
    fn repeat_one(&mut self, client: &mut Client) {
        let (request, reply) = client.rng.pick(self.completed.make_contiguous());
        if let Some(repeated) = client.reply(request) {
            assert_eq!(repeated, *reply, "the repetition of {request:?}");
            client.counts.add("lists: FLARE.ONCE repeated after its reply");
        }
    }
}

impl Step {
    fn command(self) -> Request {
        match self {
            Self::Append(key, n) => Request::command(["APPEND", &name(key), &format!("{n} ")]),
            Self::Read(key) => Request::command(["GET", &name(key)]),
        }
    }
}

impl Plan {
    fn transaction(&self, started: u64, ended: u64, outcome: &Outcome) -> Transaction {
        let (status, replies) = match outcome {
            Outcome::Known(Reply::List(replies)) => {
                (list_append::Outcome::Ok { ended }, &replies[..])
            }
            Outcome::Known(reply) => {
                (list_append::Outcome::Ok { ended }, std::slice::from_ref(reply))
            }
            Outcome::Refused(_) => (list_append::Outcome::Failed, &[][..]),
            Outcome::Unknown(_) => (list_append::Outcome::Unknown, &[][..]),
        };
        let known = matches!(status, list_append::Outcome::Ok { .. });
        assert!(!known || replies.len() == self.steps.len(), "{:?}: {outcome:?}", self.request);
        let mut transaction = Transaction::new(started, status);
        for (at, &step) in self.steps.iter().enumerate() {
            transaction = match (step, replies.get(at)) {
                (Step::Append(key, n), None | Some(Reply::Integer(_))) => {
                    transaction.append(key, n)
                }
                (Step::Read(key), None | Some(Reply::Nil)) => transaction.read(key, []),
                (Step::Read(key), Some(Reply::Text(text))) => transaction.read(key, parse(text)),
                _ => panic!("{:?}: {outcome:?}", self.request),
            };
        }
        transaction
    }
}

fn name(key: Key) -> String {
    format!("list:{key}")
}

fn parse(text: &str) -> Vec<Element> {
    let parse = |word: &str| word.parse().unwrap_or_else(|_| panic!("not a list: {text:?}"));
    text.split_terminator(' ').map(parse).collect()
}
