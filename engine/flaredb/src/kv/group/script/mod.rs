//! Scripts: they run on one node, and only their effects are replicated.
//!
//! A [`Request`] is a script call, or a transaction that contains one. It never enters the log. It
//! is evaluated against a [`Store`]: on the leader's data under an undo journal if its keys are in
//! one partition (`leader`), and otherwise on a copy of them (`scratch`). Of a large value, only
//! the parts that the request uses are copied (`excerpt`, `needs`).
//!
//! The result is an ordinary transaction, the *effects entry*. It watches every key that the
//! request has used. Its first step is the [`Verdict`] with the client's reply, and the other steps
//! are the writes. If a watched key has changed in a way that matters (`checks`), it has no effect
//! and the request is run again, under the locks of that transaction.

mod effects;
mod guesses;
mod leader;
mod needs;
mod replay;
mod request;
mod scratch;
mod short_reads;
mod sort;
mod store;
#[cfg(test)]
mod tests;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use engine::NodeView;

pub(crate) use self::effects::{Versions, may_have_written};
pub(crate) use self::guesses::Guesses;
pub(crate) use self::needs::Needs;
pub(super) use self::request::is_evaluated;
pub(crate) use self::request::{KeyLimit, Request};
pub(crate) use self::scratch::{Evaluated, Scratch};
pub(crate) use self::store::{Additions, Store};
pub(crate) use crate::kv::format::script_call::{ScriptCall, is_call};
use crate::kv::partition::request::Envelope;
pub(crate) use crate::kv::partition::verdict::{Message, Verdict};

/// Runs scripts. The interpreter and the command handlers belong to higher layers.
///
/// The marker traits keep [`Kv`](super::Kv) as thread-safe and unwind-safe as it was released.
pub(crate) trait Runner: std::fmt::Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Runs a script and appends its RESP reply. Returns `false` if it has exceeded a limit, so
    /// that its effects must be discarded.
    fn run(
        &self,
        call: &ScriptCall<'_>,
        context: &mut Context<'_>,
        store: &mut Store<'_>,
        reply: &mut Vec<u8>,
    ) -> bool;

    /// Returns whether the memory limit refuses writes to one of `slots`.
    fn is_full(&self, _view: &NodeView, _slots: &mut dyn Iterator<Item = u16>) -> bool {
        false
    }
}

/// The inputs that the scripts of one request share.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) view: &'a NodeView,
    pub(crate) request: Envelope<'a>,
    /// Differs for each script.
    pub(crate) seed: u64,
    /// How long the earlier scripts of the request have run. Maintained by the runner.
    pub(crate) spent: Duration,
    pub(crate) is_batch: bool,
}
