//! The mail invariants: a group receives a prefix of the messages that were committed for it.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, Term};

use super::codec::Message;
use super::machine::Change;
use crate::oracle::CheckResult;

/// A sending and a receiving group.
type Pair = (GroupId, GroupId);

#[derive(Default)]
struct Stream {
    sent: Vec<Message>,
    delivered: usize,
    /// The length of the stream in bytes after each term of the sender.
    ends: BTreeMap<Term, u64>,
}

/// All mail of a run.
#[derive(Default)]
pub(super) struct MailCheck {
    streams: BTreeMap<Pair, Stream>,
    /// A group, and a peer that it has closed.
    closed: BTreeSet<Pair>,
}

impl MailCheck {
    pub(super) fn applied(&mut self, group: GroupId, term: Term, change: &Change) -> CheckResult {
        match *change {
            Change::Sent { to: peer, .. } | Change::Delivered { from: peer, .. }
                if self.closed.contains(&(group, peer)) =>
            {
                return Err(format!("Mail Closed: group {group} closed {peer} before {change:?}"));
            }
            Change::Sent { to, message } => {
                let end = self.length((group, to)) + message.framed().len() as u64;
                let stream = self.streams.entry((group, to)).or_default();
                stream.sent.push(message);
                stream.ends.insert(term, end);
            }
            Change::Delivered { from, message, .. } => return self.deliver(from, group, message),
            Change::Closed { peer } => {
                self.closed.insert((group, peer));
            }
            _ => {}
        }
        Ok(())
    }

    fn deliver(&mut self, from: GroupId, to: GroupId, message: Option<Message>) -> CheckResult {
        let Some(message) = message else {
            return Err(format!("Mail Order: group {to} received corrupt bytes from {from}"));
        };
        let stream = self.streams.entry((from, to)).or_default();
        let next = stream.delivered;
        if stream.sent.get(next) == Some(&message) {
            stream.delivered += 1;
            return Ok(());
        }
        let sent = self.streams.iter().find_map(|(pair, stream)| {
            Some((*pair, stream.sent.iter().position(|sent| *sent == message)?))
        });
        let event = format!("group {to} received {message:?} from {from}");
        Err(match sent {
            None => format!("Mail Committed: {event}, but no committed entry sent it"),
            Some((pair, _)) if pair != (from, to) => {
                format!("Mail Address: {event}, but {} sent it to {}", pair.0, pair.1)
            }
            Some((_, number)) if number < next => format!("Mail Once: {event} again"),
            Some((_, number)) => format!("Mail Order: {event} as number {next}, not {number}"),
        })
    }

    /// The bytes of a stream that are committed.
    pub(super) fn length(&self, pair: Pair) -> u64 {
        self.length_before(pair, Term(u64::MAX))
    }

    /// The bytes of a stream that entries before `term` sent.
    pub(super) fn length_before(&self, pair: Pair, term: Term) -> u64 {
        let last = self.streams.get(&pair).and_then(|s| s.ends.range(..term).next_back());
        last.map_or(0, |(_, end)| *end)
    }

    /// The streams that their sender has not closed.
    pub(super) fn open_streams(&self) -> impl Iterator<Item = Pair> {
        self.streams.keys().copied().filter(|pair| !self.closed.contains(pair))
    }

    pub(super) fn all_delivered(&self, exists: impl Fn(GroupId) -> bool) -> CheckResult {
        for (&(from, to), Stream { sent, delivered, .. }) in &self.streams {
            if exists(from) && exists(to) && *delivered < sent.len() {
                return Err(format!(
                    "Mail Drains: group {to} received {delivered} of {} messages from {from}",
                    sent.len()
                ));
            }
        }
        Ok(())
    }
}
