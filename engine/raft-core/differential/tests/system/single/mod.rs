//! One replica of each implementation, in equal states, gets equal inputs. The replies and
//! resulting states must be equal.

mod asks;
mod start;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_core::{AppendEntriesReply, AppendOutcome, Message, Role, SnapshotMeta, Term};

use super::divergence::{Divergence, Tally};
use super::model::{Replica, Setup, SharedHistory, Start, View};
use super::ours::Ours;
use super::random::Random;
use super::theirs::Theirs;
use super::translate::{to_ours, to_theirs};
use asks::Peers;
pub(crate) use start::conf;

/// The ID of the replica under test.
pub(crate) const SELF: u64 = 1;
/// Inputs to one pair of replicas.
const INPUTS: u64 = 24;

/// One input.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Message(u64, Message),
    Tick(u64),
    Campaign,
    Propose(u64),
    Transfer(u64),
    /// Completes the pending writes. Only a leader's writes can be pending.
    Sync,
}

impl Input {
    /// The message, if it is one.
    pub(crate) fn message(&self) -> Option<&Message> {
        if let Self::Message(_, message) = self { Some(message) } else { None }
    }
}

/// The result of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) view: View,
    /// All messages sent except appends. The implementations batch those differently, and the view
    /// shows how far they went.
    pub(crate) sent: Vec<(u64, Message)>,
}

/// An input, the state before it, and both outcomes.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) setup: Setup,
    pub(crate) before: View,
    pub(crate) input: Input,
    /// Every input so far could have come from a correct member.
    pub(crate) honest: bool,
    /// A peer rejected a vote request and then granted it.
    pub(crate) granted_after_rejecting: bool,
    /// The replica has repeated its vote since it last heard from the leader.
    pub(crate) revoted: bool,
    pub(crate) ours: Outcome,
    pub(crate) theirs: Outcome,
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Suppresses the panic messages of raft-rs, which stops by panicking.
pub(crate) fn silence_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !QUIET.get() {
            usual(info);
        }
    }));
}

struct Pair {
    setup: Setup,
    ours: Ours,
    theirs: Theirs,
    /// raft-rs has panicked.
    theirs_stopped: bool,
    /// Each peer's first reply in the current campaign.
    answers: BTreeMap<u64, bool>,
    granted_after_rejecting: bool,
    revoted: bool,
}

impl Pair {
    fn boot(setup: Setup, start: &Start) -> Self {
        let history = SharedHistory::default;
        let (ours, theirs) =
            (Ours::boot(setup, start, history()), Theirs::boot(setup, start, history()));
        Self {
            setup,
            ours,
            theirs,
            theirs_stopped: false,
            answers: BTreeMap::new(),
            granted_after_rejecting: false,
            revoted: false,
        }
    }

    /// Gives the input to both.
    fn input(&mut self, input: Input, honest: bool, sync: bool) -> Case {
        let before = self.ours.view();
        self.note_answer(&before, &input);
        self.note_vote(&before, &input);
        act(&mut self.ours, &input, |_, message| message.clone());
        // Only a leader acts without waiting for its disk.
        let sync = sync || !before.leads() || !self.ours.view().leads();
        settle(&mut self.ours, sync);
        QUIET.set(true);
        let theirs = &mut self.theirs;
        let result = catch_unwind(AssertUnwindSafe(|| {
            act(theirs, &input, |from, message| to_theirs(from, SELF, message));
            settle(theirs, sync);
        }));
        QUIET.set(false);
        self.theirs_stopped |= result.is_err();
        let sent = self.ours.take_sent();
        let ours = Outcome { view: self.ours.view(), sent: normalize(sent, &before, &input) };
        let theirs = if self.theirs_stopped {
            Outcome { view: View { stopped: true, ..ours.view.clone() }, sent: Vec::new() }
        } else {
            let sent = self.theirs.take_sent();
            let sent = sent.iter().map(|(to, m)| (*to, to_ours(m))).collect();
            Outcome { view: self.theirs.view(), sent: normalize(sent, &before, &input) }
        };
        let (setup, granted_after_rejecting, revoted) =
            (self.setup, self.granted_after_rejecting, self.revoted);
        if (before.term, before.role) != (ours.view.term, ours.view.role) {
            self.answers.clear();
            self.granted_after_rejecting = false;
        }
        Case { setup, before, input, honest, granted_after_rejecting, revoted, ours, theirs }
    }

    fn note_vote(&mut self, before: &View, input: &Input) {
        match input {
            Input::Message(from, Message::RequestVote(m))
                if m.term.0 == before.term && before.vote == Some(*from) =>
            {
                self.revoted |= before.leader.is_some();
            }
            Input::Message(from, message) if before.leader == Some(*from) => {
                self.revoted &= message.is_reply() || message.term().0 != before.term;
            }
            _ => {}
        }
    }

    fn note_answer(&mut self, before: &View, input: &Input) {
        let (from, granted) = match (input, before.role) {
            (Input::Campaign, _) => {
                self.answers.clear();
                self.granted_after_rejecting = false;
                return;
            }
            (Input::Message(from, Message::PreVoteReply(m)), Role::PreCandidate) => {
                (from, m.granted)
            }
            (Input::Message(from, Message::RequestVoteReply(m)), Role::Candidate)
                if m.term.0 == before.term =>
            {
                (from, m.granted)
            }
            _ => return,
        };
        let first = *self.answers.entry(*from).or_insert(granted);
        self.granted_after_rejecting |= granted && !first;
    }
}

fn act<R: Replica>(
    replica: &mut R,
    input: &Input,
    translate: impl Fn(u64, &Message) -> R::Message,
) {
    match input {
        Input::Message(from, message) => replica.handle(*from, translate(*from, message)),
        Input::Tick(count) => (0..*count).for_each(|_| replica.tick()),
        Input::Campaign => replica.campaign(),
        Input::Propose(command) => drop(replica.propose(*command)),
        Input::Transfer(to) => replica.transfer(*to),
        Input::Sync => {}
    }
}

fn settle<R: Replica>(replica: &mut R, sync: bool) {
    while sync && replica.writes() > 0 || replica.pending() > 0 {
        replica.sync(usize::from(sync) * replica.writes());
        replica.apply(replica.pending());
    }
}

/// Normalizes sent messages, removing details that only one implementation reports.
fn normalize(sent: Vec<(u64, Message)>, before: &View, input: &Input) -> Vec<(u64, Message)> {
    let stale = input.message().is_some_and(|m| m.term().0 < before.term);
    let mut plain: Vec<_> = sent
        .into_iter()
        .filter(|(_, message)| !matches!(message, Message::AppendEntries(_)))
        .map(|(to, message)| (to, normalize_message(message, stale)))
        .collect();
    plain.sort_by_key(|(to, _)| *to);
    plain
}

fn normalize_message(mut message: Message, stale: bool) -> Message {
    match &mut message {
        Message::PreVoteReply(m) => {
            m.asked = Term(0);
            if m.granted {
                m.term = Term(0);
            }
        }
        Message::AppendEntriesReply(AppendEntriesReply { outcome, .. }) => {
            if stale {
                *outcome = AppendOutcome::Stale;
            } else if let AppendOutcome::Rejected { last, .. } = outcome {
                last.0 = 0;
            }
        }
        // raft-rs sends the same reply to every message from a stale leader.
        Message::HeartbeatReply(m) if stale => {
            let (term, outcome) = (m.term, AppendOutcome::Stale);
            message = Message::AppendEntriesReply(AppendEntriesReply { term, outcome });
        }
        Message::HeartbeatReply(m) => m.round = 0,
        Message::Heartbeat(m) => m.round = 0,
        // The host chooses the snapshot.
        Message::InstallSnapshot(m) => *m.snapshot = SnapshotMeta::default(),
        _ => {}
    }
    message
}

/// Describes a case by its input and the replica's role.
fn name(case: &Case) -> String {
    let what = match case.input.message() {
        Some(message) => format!("{message:?}"),
        None => format!("{:?}", case.input),
    };
    let what = what.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
    format!("{what} to a {:?}", case.before.role)
}

/// Runs one pair. Panics on an undeclared difference.
pub(crate) fn run(seed: u64, tally: &mut Tally) {
    let mut random = Random::new(seed);
    let (setup, start) = start::draw(&mut random);
    let mut pair = Pair::boot(setup, &start);
    let mut peers = Peers::new(&mut random, &start);
    assert_eq!(pair.ours.view(), pair.theirs.view(), "from {start:?}");
    let mut script = Vec::new();
    for _ in 0..INPUTS {
        let view = pair.ours.view();
        let input = peers.draw(&mut random, &view);
        script.push(input.clone());
        let sync = matches!(input, Input::Sync) || random.percent(70);
        let case = pair.input(input, peers.honest, sync);
        tally.compared(name(&case));
        if case.ours != case.theirs {
            let Some(declared) = Divergence::of(&case) else {
                panic!("{setup:?}\nfrom {start:#?}\nby {script:#?}\nthey differ in {case:#?}");
            };
            tally.note(declared);
        }
        // Stop after a faulty input. Also stop after a `TimeoutNow` that starts no election: only
        // raft-core counts it as leader contact, which shows much later.
        let idle = matches!(case.input.message(), Some(Message::TimeoutNow(_)))
            && case.ours.view.role == Role::Follower;
        if idle || case.ours.view != case.theirs.view || !peers.honest {
            return;
        }
        peers.follow(&case.ours.view);
    }
}
