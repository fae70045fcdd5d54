//! Keeps a node with a new data directory out of elections until it has caught up, unless the whole
//! group is new.
//!
//! The node may have lost its disk. Entries may have been committed on its acknowledgement, and
//! would be lost if it voted for a candidate that lacks them.
//!
//! Such a node can vote only for a candidate with an empty log. Having voted, it is an initial
//! member and has nothing to catch up on. Without this exception, a group whose first leader fails
//! early could never elect another.

use raft_core::{
    AppendEntriesReply, AppendOutcome, HardState, Index, Message, PreVote, RequestVote,
};
use tokio::sync::oneshot;

use super::error::ReadError;
use super::pending_reads::ReadFn;

/// State of a node that has not yet caught up.
#[derive(Debug, Default)]
pub(crate) struct JoiningNode {
    /// A linearizable read in flight. Its success proves that the node has caught up.
    read: Option<oneshot::Receiver<Result<(), ReadError>>>,
    /// The node has voted, so it is an initial member.
    has_voted: bool,
    /// Updating the identity file failed.
    failed: bool,
}

impl JoiningNode {
    /// Records whether the node has voted.
    pub(crate) fn observe_vote(&mut self, hard: &HardState) {
        self.has_voted |= hard.vote.is_some();
    }

    /// Returns whether to drop an inbound or outbound message: a vote request with a non-empty log,
    /// or a `TimeoutNow`, whose sender assumes that this node is up to date.
    pub(crate) fn blocks(&self, message: &Message) -> bool {
        let implies_history = match message {
            Message::PreVote(PreVote { last, .. })
            | Message::RequestVote(RequestVote { last, .. }) => last.index.0 > 0,
            Message::TimeoutNow(_) => true,
            _ => false,
        };
        implies_history && !self.has_voted
    }

    /// Returns a reply with a higher term if a heartbeat commits beyond `last`. The leader steps
    /// down, and the next one probes this node's log and sends the rest. The core, which does not
    /// expect disk loss, would treat that heartbeat as fatal.
    pub(crate) fn step_down_reply(&self, message: &Message, last: Index) -> Option<Message> {
        let Message::Heartbeat(heartbeat) = message else { return None };
        let (term, outcome) = (heartbeat.term.next(), AppendOutcome::Stale);
        let reply = Message::AppendEntriesReply(AppendEntriesReply { term, outcome });
        (heartbeat.commit > last).then_some(reply)
    }

    /// Returns whether the node has caught up. If not, keeps one read in flight to find out.
    pub(crate) fn is_caught_up<M>(&mut self, submit: impl FnOnce(ReadFn<M>)) -> bool {
        if self.has_voted && !self.failed {
            return true;
        }
        match self.read.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(Ok(()))) => return true,
            Some(Err(oneshot::error::TryRecvError::Empty)) => return false,
            // The previous read failed, or none was started.
            Some(Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed)) | None => {}
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        self.read = Some(reply_rx);
        submit(Box::new(move |machine: Result<&mut M, ReadError>| {
            // The node may have stopped.
            let _ = reply_tx.send(machine.map(|_| ()));
        }));
        false
    }

    /// Retries the identity file update after another successful read.
    pub(crate) fn retry_later(&mut self) {
        (self.read, self.failed) = (None, true);
    }
}
