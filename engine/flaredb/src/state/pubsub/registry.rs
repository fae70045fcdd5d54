//! The subscriptions of one node, and delivery to them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::inbox::{Frame, Inbox};
use super::survey::Tally;
use super::wire::{Kind, Message, Operation};
use crate::kv::glob::Pattern;

/// The inboxes of a name's subscribers, by connection ID.
type Inboxes = BTreeMap<u64, Arc<Inbox>>;

/// The work of queueing a message or copying a name, in steps of a pattern match.
const ITEM_STEPS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Registry {
    /// Indexed by [`Kind`]. A name is present only while it has subscribers.
    names: [BTreeMap<Vec<u8>, Inboxes>; 3],
    /// The number of subscriptions of each kind, for each connection that has any.
    clients: BTreeMap<u64, [usize; 3]>,
    monitors: Inboxes,
    /// The memory of the messages in all inboxes.
    waiting_bytes: Arc<AtomicUsize>,
    /// The work done so far, in steps of a pattern match.
    steps: Cell<u64>,
}

impl Registry {
    /// Adds a subscription that the client does not have.
    pub(super) fn add(&mut self, kind: Kind, name: &[u8], client: u64, inbox: &Arc<Inbox>) {
        let inboxes = self.names[kind as usize].entry(name.to_vec()).or_default();
        inboxes.insert(client, Arc::clone(inbox));
        self.clients.entry(client).or_default()[kind as usize] += 1;
    }

    /// Removes a subscription that the client has.
    pub(super) fn remove(&mut self, kind: Kind, name: &[u8], client: u64) {
        let names = &mut self.names[kind as usize];
        let (Some(inboxes), Some(counts)) = (names.get_mut(name), self.clients.get_mut(&client))
        else {
            return;
        };
        inboxes.remove(&client);
        if inboxes.is_empty() {
            names.remove(name);
        }
        counts[kind as usize] -= 1;
        if *counts == [0; 3] {
            self.clients.remove(&client);
        }
    }

    /// Adds or removes a MONITOR client. Returns whether there are any.
    pub(super) fn set_monitor(&mut self, client: u64, inbox: Option<&Arc<Inbox>>) -> bool {
        match inbox {
            Some(inbox) => self.monitors.insert(client, Arc::clone(inbox)),
            None => self.monitors.remove(&client),
        };
        !self.monitors.is_empty()
    }

    pub(super) fn is_monitor(&self, client: u64) -> bool {
        self.monitors.contains_key(&client)
    }

    pub(super) fn feed_monitors(&self, line: Vec<u8>) {
        let frame = Frame::rendered(line, &self.waiting_bytes);
        self.monitors.values().for_each(|inbox| _ = inbox.push(&frame));
    }

    pub(super) fn subscriptions(&self, client: u64) -> [usize; 3] {
        self.clients.get(&client).copied().unwrap_or_default()
    }

    pub(super) fn clients(&self) -> usize {
        self.clients.len()
    }

    pub(super) fn names(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps.get()
    }

    fn charge(&self, steps: usize) {
        self.steps.set(self.steps.get() + steps as u64);
    }

    /// Matches a subscription's pattern against one channel.
    fn matches(&self, pattern: &[u8], channel: &[u8]) -> Option<bool> {
        let mut pattern = Pattern::new(pattern);
        let result = self.matches_parsed(&mut pattern, channel);
        self.charge(pattern.parsed_bytes());
        result
    }

    /// Matches in time proportional to the channel name. `None` if the pattern needs more.
    fn matches_parsed(&self, pattern: &mut Pattern<'_>, channel: &[u8]) -> Option<bool> {
        let limit = 4096 + 16 * channel.len() as u64;
        let mut left = limit;
        let result = pattern.matches_within(channel, &mut left);
        self.charge((limit - left) as usize);
        result
    }

    /// Carries out a request on this node.
    pub(super) fn answer(&self, request: &Message<'_>) -> Tally {
        let names = &self.names[request.kind as usize];
        let mut tally = Tally::default();
        match (request.operation, &request.items[..]) {
            (Operation::Publish, [channel, payload]) => {
                tally.counts.push(self.deliver(request.kind, channel, payload, |_| true));
            }
            (Operation::Count, items) => {
                let count = |name: &&[u8]| names.get(*name).map_or(0, Inboxes::len) as u64;
                tally.counts.extend(items.iter().map(count));
            }
            (Operation::List, patterns) => {
                let mut patterns = Vec::from_iter(patterns.iter().copied().map(Pattern::new));
                let is_wanted = |name: &&Vec<u8>| {
                    patterns.iter_mut().all(|p| self.matches_parsed(p, name) == Some(true))
                };
                self.charge(names.len() * ITEM_STEPS);
                tally.names.extend(names.keys().filter(is_wanted).cloned());
            }
            _ => {}
        }
        tally
    }

    /// Returns the number of subscriptions that a message on this channel would reach.
    pub(super) fn receivers(&self, kind: Kind, channel: &[u8]) -> u64 {
        let matching = self.patterns(kind).filter(|(p, _)| self.matches(p, channel) == Some(true));
        let all =
            matching.map(|(_, inboxes)| inboxes).chain(self.names[kind as usize].get(channel));
        all.map(|inboxes| inboxes.len() as u64).sum()
    }

    /// The patterns that apply to channels of this kind.
    fn patterns(&self, kind: Kind) -> impl Iterator<Item = (&Vec<u8>, &Inboxes)> {
        (kind == Kind::Channel).then_some(&self.names[Kind::Pattern as usize]).into_iter().flatten()
    }

    /// Queues a message for the subscribers whose connection ID is `is_addressed`, and counts them.
    pub(super) fn deliver(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        is_addressed: impl Fn(u64) -> bool,
    ) -> u64 {
        let mut receivers = 0;
        let mut push = |inboxes: &Inboxes, words: &[&[u8]]| {
            self.charge(inboxes.len() * ITEM_STEPS + payload.len() / 32);
            // An evicted subscriber may have many more matching patterns.
            if inboxes.values().any(|inbox| inbox.eviction().is_none()) {
                let frame = Frame::new(words, &self.waiting_bytes);
                let addressed =
                    inboxes.iter().filter(|(id, inbox)| is_addressed(**id) && inbox.takes(channel));
                receivers += addressed.filter(|(_, inbox)| inbox.push(&frame)).count() as u64;
            }
        };
        if let Some(inboxes) = self.names[kind as usize].get(channel) {
            let word: &[u8] = if kind == Kind::Shard { b"smessage" } else { b"message" };
            push(inboxes, &[word, channel, payload]);
        }
        for (pattern, inboxes) in self.patterns(kind) {
            match self.matches(pattern, channel) {
                Some(true) => push(inboxes, &[b"pmessage", pattern, channel, payload]),
                Some(false) => {}
                None => inboxes.values().for_each(|inbox| inbox.evict("pattern too expensive")),
            }
        }
        receivers
    }
}
