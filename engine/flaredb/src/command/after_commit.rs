//! The queued commands that act on the connection or the server. No log entry can undo them, so
//! they run only once their transaction has committed.

use bytes::Bytes;
use engine::NodeView;

use super::scripts::notify_peers;
use super::session::{Queued, Session, Span, Transaction};
use super::transactions::{LocalReplies, reply};
use super::{Call, Spec};
use crate::database::Database;
use crate::kv::{Answer, with_written};
use crate::resp::KeptArgs;

/// The commands without keys that change nothing, or whose effect EXEC itself ties to the commit.
const WITHOUT_EFFECT: &str = "asking cluster command echo info memory module ping publish pubsub \
                              role select sentinel spublish time unwatch wait waitaof";

impl Spec {
    /// Whether a command without keys may change the connection or the server. Any that is not
    /// known to be harmless does.
    pub(super) fn has_local_effect(&self) -> bool {
        WITHOUT_EFFECT.split(' ').all(|name| name != self.name)
    }
}

impl Transaction {
    /// Whether no group takes part, so that the transaction cannot abort once it has begun.
    pub(crate) fn is_local(&self) -> bool {
        let is_local = |step: &Queued| matches!(step, Queued::Command(..)) && !step.uses_keyspace();
        self.span == Span::None && self.steps.iter().all(is_local)
    }
}

/// The part of a transaction that waits for its commit.
#[derive(Debug, Default)]
pub(crate) struct AfterCommit {
    /// The database of the last SELECT, if that changes it.
    pub(super) database: Option<Database>,
    /// Each command, with the number of the step that stands in for it.
    pub(super) commands: Vec<(usize, &'static Spec, KeptArgs)>,
}

impl AfterCommit {
    pub(super) fn is_empty(&self) -> bool {
        self.database.is_none() && self.commands.is_empty()
    }

    /// Runs the commands if `answer` reports a commit, and returns it with their replies.
    pub(crate) fn run(
        self,
        answer: Bytes,
        session: &mut Session,
        view: &NodeView,
        (now, micros): (u64, u64),
    ) -> Bytes {
        if !matches!(Answer::decode(&answer), Some(Answer::Answers(_))) {
            return answer;
        }
        if let Some(database) = self.database {
            session.select(database);
        }
        if self.commands.is_empty() {
            return answer;
        }
        let (mut replies, mut limit) = (Vec::new(), LocalReplies::default());
        for (step, spec, args) in self.commands {
            let (args, out) = (args.args(), &mut Vec::new());
            notify_peers(session.server(), spec, &args, micros);
            let call = &mut Call { args, spec, now, micros, view, session, out };
            let resp = reply(call, spec, args);
            replies.push((step, limit.fit(resp, session.version)));
        }
        with_written(answer, replies)
    }
}
