//! Keeps a node that may have lost entries out of elections until it has caught up.
//!
//! Entries may have been committed on its acknowledgement, and would be lost if it voted for a
//! candidate that lacks them.
//!
//! A node with a new data directory can vote only for a candidate with an empty log. Having voted,
//! it is an initial member and has nothing to catch up on. Without this exception, a group whose
//! first leader fails early could never elect another. A node that knows that its group has a
//! history makes no exception, so two such nodes never elect each other.

use raft_core::{
    AppendEntriesReply, AppendOutcome, LogId, Message, NodeId, PreVote, RequestVote, Storage, Term,
    Tick,
};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::error::ReadError;
use super::replica::Replica;
use super::replica_io::ReplicaIo;
use super::state_machine::StateMachine;

/// A predecessor that no log is as up to date as, so the core neither votes nor campaigns.
const UNKNOWN_PREDECESSOR: LogId = LogId::end_of(Term(u64::MAX / 2));

/// State of a node that has not yet caught up.
#[derive(Debug, Default)]
pub(super) struct JoiningNode {
    /// The group is known to have a history that this node lacks.
    is_log_lost: bool,
    /// Messages are ignored until this tick.
    silent_until: Tick,
    /// A linearizable read in flight. Its success proves that the node has caught up.
    read: Option<oneshot::Receiver<Result<(), ReadError>>>,
    /// The node has voted among empty logs, so it is an initial member.
    has_voted: bool,
    /// Recording that the node has caught up failed.
    failed: bool,
    /// A reply that deposes a leader, waiting to be sent.
    step_down: Option<(NodeId, Message)>,
}

impl JoiningNode {
    /// Returns whether to drop an outbound message. A denied pre-vote, which declines a leadership
    /// transfer, helps nobody to win.
    pub(super) fn withholds(&self, message: &Message) -> bool {
        !matches!(message, Message::PreVoteReply(reply) if !reply.granted) && self.blocks(message)
    }

    /// Returns whether a message is part of an election that this node must stay out of, or is a
    /// `TimeoutNow`, whose sender assumes that this node is up to date.
    fn blocks(&self, message: &Message) -> bool {
        let implies_history = match message {
            Message::PreVote(PreVote { last, .. })
            | Message::RequestVote(RequestVote { last, .. }) => last.index.0 > 0,
            Message::TimeoutNow(_) => true,
            _ => false,
        };
        if self.is_log_lost { is_election(message) } else { implies_history && !self.has_voted }
    }
}

/// Returns whether `message` is part of an election.
pub(super) const fn is_election(message: &Message) -> bool {
    matches!(
        message,
        Message::PreVote(_)
            | Message::PreVoteReply(_)
            | Message::RequestVote(_)
            | Message::RequestVoteReply(_)
            | Message::TimeoutNow(_)
    )
}

impl<S: Storage, M: StateMachine> Replica<S, M> {
    /// Restricts voting because the data directory is new.
    pub(super) fn mark_new(&mut self) {
        self.joining = Some(JoiningNode::default());
    }

    /// Forbids voting because this node lacks entries that it may have acknowledged.
    pub(super) fn mark_log_lost(&mut self) {
        self.core.set_predecessor(UNKNOWN_PREDECESSOR);
        // A read that began earlier proves nothing.
        self.joining = Some(JoiningNode { is_log_lost: true, ..JoiningNode::default() });
    }

    /// Like `mark_log_lost`, at startup. The node has also forgotten its term, so it first waits
    /// until any leader that it helped to replace has stepped down.
    pub(super) fn start_with_lost_log(&mut self) {
        self.mark_log_lost();
        let silence = 2 * self.core.config().election_timeout_ticks;
        if let Some(joining) = &mut self.joining {
            joining.silent_until = Tick(self.core.now().0 + silence);
        }
    }

    /// Records that a peer has committed entries, so a new node has no first election to vote in.
    pub(super) fn observe_history(&mut self) {
        self.observe_vote();
        if self.joining.as_ref().is_some_and(|joining| !joining.has_voted && !joining.is_log_lost) {
            self.mark_log_lost();
        }
    }

    fn observe_vote(&mut self) {
        if let Some(joining) = self.joining.as_mut().filter(|joining| !joining.is_log_lost) {
            joining.has_voted |= self.core.status().hard.vote.is_some();
        }
    }

    /// Returns whether this node must still catch up before it votes.
    pub(super) fn is_catching_up(&self) -> bool {
        self.joining.as_ref().is_some_and(|joining| !joining.has_voted)
    }

    pub(super) fn is_log_lost(&self) -> bool {
        self.joining.as_ref().is_some_and(|joining| joining.is_log_lost)
    }

    /// Returns whether the core may handle `message`.
    ///
    /// A heartbeat that commits beyond the log shows that acknowledged entries are lost, which the
    /// core would treat as fatal. The reply has a higher term: the leader steps down, and the next
    /// one probes this node's log and sends the rest.
    pub(super) fn admits(&mut self, from: NodeId, message: &Message) -> bool {
        if self.joining.as_ref().is_some_and(|joining| self.core.now() < joining.silent_until) {
            return false;
        }
        if let Message::Heartbeat(heartbeat) = message {
            let last = self.core.status().last.index;
            if heartbeat.commit > last && heartbeat.term >= self.core.term() {
                if !self.is_log_lost() {
                    tracing::warn!(
                        %last, acknowledged = %heartbeat.commit,
                        "the log lacks entries that this node acknowledged; it will not vote \
                         until it has caught up"
                    );
                    self.mark_log_lost();
                }
                let (term, outcome) = (heartbeat.term.next(), AppendOutcome::Stale);
                let reply = Message::AppendEntriesReply(AppendEntriesReply { term, outcome });
                self.joining.get_or_insert_default().step_down = Some((from, reply));
                return false;
            }
        }
        let is_blocked = self.joining.as_ref().is_some_and(|joining| joining.blocks(message));
        if let (true, Message::TimeoutNow(request)) = (is_blocked, message) {
            // The leader would otherwise refuse proposals for an election timeout.
            self.core.decline_transfer(from, *request);
        }
        !is_blocked
    }

    pub(super) fn poll_joining(&mut self, io: &mut impl ReplicaIo) {
        self.observe_vote();
        if let Some((to, reply)) = self.joining.as_mut().and_then(|node| node.step_down.take()) {
            io.send(to, reply);
        }
    }

    /// Lifts the voting restriction once the node has caught up and `record` has made that durable.
    /// Until then, keeps one read in flight, which times out at `deadline`.
    pub(super) fn check_caught_up(&mut self, deadline: Tick, record: impl FnOnce() -> bool) {
        self.observe_vote();
        let Some(joining) = &mut self.joining else { return };
        let read = joining.read.as_mut().map(oneshot::Receiver::try_recv);
        if joining.has_voted && !joining.failed || read == Some(Ok(Ok(()))) {
            if record() {
                self.joining = None;
                self.core.set_predecessor(LogId::default());
                return;
            }
            // Retry after another successful read.
            joining.failed = true;
        } else if read == Some(Err(TryRecvError::Empty)) {
            return;
        }
        let (reply_tx, reply_rx) = oneshot::channel();
        joining.read = Some(reply_rx);
        let reply = move |machine: Result<&mut M, ReadError>| {
            // The node may have stopped.
            let _ = reply_tx.send(machine.map(|_| ()));
        };
        self.read(Box::new(reply), deadline);
    }
}
