//! A node whose folder is new takes no part in elections before it has everything that its group
//! holds, unless the group is as new as it is.
//!
//! It may have lost its disk. Then entries may be committed because it once acknowledged them, and
//! if it voted for somebody who lacks them they would be gone.
//!
//! Who has voted has done so in a new group, where all logs are empty: it is one of the founders,
//! and has nothing to catch up on. Were that not so, a group whose first leader ends early would
//! consist of newcomers for ever.

use raft_core::{
    AppendEntriesReply, AppendOutcome, HardState, Index, Message, PreVote, RequestVote,
};
use tokio::sync::oneshot;

use super::error::ReadError;
use super::pending_reads::ReadFn;

/// Until a node has everything.
#[derive(Debug, Default)]
pub(crate) struct JoiningNode {
    /// A linearizable read that is under way: when it has an answer everything is here.
    read: Option<oneshot::Receiver<Result<(), ReadError>>>,
    /// It has voted.
    has_voted: bool,
    /// That it has everything could not be noted.
    failed: bool,
}

impl JoiningNode {
    /// Looks whether the node has voted since its folder is new.
    pub(crate) fn observe_vote(&mut self, hard: &HardState) {
        self.has_voted |= hard.vote.is_some();
    }

    /// Whether a message, to or from this node, must not have an effect: a log that is not empty is
    /// in an election, where in a new group all are, or a leader believes that this node has all.
    pub(crate) fn blocks(&self, message: &Message) -> bool {
        let implies_history = match message {
            Message::PreVote(PreVote { last, .. })
            | Message::RequestVote(RequestVote { last, .. }) => last.index.0 > 0,
            Message::TimeoutNow(_) => true,
            _ => false,
        };
        implies_history && !self.has_voted
    }

    /// What a leader is told that counts on more than the `last` entry here: that there is a later
    /// term. It steps down, and the next one finds out what is here and sends the rest. The core
    /// would rightly stop: it knows nothing of a disk that was lost.
    pub(crate) fn step_down_reply(&self, message: &Message, last: Index) -> Option<Message> {
        let Message::Heartbeat(heartbeat) = message else { return None };
        let (term, outcome) = (heartbeat.term.next(), AppendOutcome::Stale);
        let reply = Message::AppendEntriesReply(AppendEntriesReply { term, outcome });
        (heartbeat.commit > last).then_some(reply)
    }

    /// Whether everything is here now. Otherwise it has the group asked.
    pub(crate) fn is_caught_up<M>(&mut self, submit: impl FnOnce(ReadFn<M>)) -> bool {
        if self.has_voted && !self.failed {
            return true;
        }
        match self.read.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(Ok(()))) => return true,
            Some(Err(oneshot::error::TryRecvError::Empty)) => return false,
            // Nobody led, or this is the first time.
            Some(Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed)) | None => {}
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        self.read = Some(reply_rx);
        submit(Box::new(move |machine: Result<&mut M, ReadError>| {
            // The node may have ended.
            let _ = reply_tx.send(machine.map(|_| ()));
        }));
        false
    }

    /// It could not be noted that everything is here: after another read it is tried again.
    pub(crate) fn retry_later(&mut self) {
        (self.read, self.failed) = (None, true);
    }
}
