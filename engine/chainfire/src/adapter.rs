//! Runs a [`RaftNode`](crate::RaftNode) state machine on the Multi-Raft engine.

use engine::{ApplyBatch, RestoreError};

use crate::node::StateMachine;

/// The additional methods that a [`StateMachine`] needs under the engine, whose requests and
/// replies are bytes because they may cross cores and nodes.
pub trait EngineMachine: StateMachine {
    /// Appends the encoding of a command's reply to `out`. [`engine::Client::write`] returns it.
    fn encode_reply(reply: Self::Reply, out: &mut Vec<u8>);

    /// Runs a query of [`engine::Client::read`] and appends the result to `reply`. It replaces the
    /// closure of [`RaftNode::read`](crate::RaftNode::read).
    fn query(&self, query: &[u8], reply: &mut Vec<u8>);

    /// Returns a checksum of the replicated state, equal on all replicas at the same log index.
    fn digest(&self) -> u64;

    /// Returns the version that introduced `command`, for rolling upgrades. See
    /// [`engine::StateMachine::command_version`].
    fn command_version(&self, command: &[u8]) -> u8 {
        let _ = command;
        0
    }
}

/// Implements [`engine::StateMachine`] for a state machine written for
/// [`RaftNode`](crate::RaftNode). Requires the `engine` feature.
///
/// Commands and snapshot chunks pass through unchanged. These methods behave differently:
///
/// - [`StateMachine::inherit_from`] is never called. Keep node-local state outside the instance,
///   and give the constructor a handle to it.
/// - [`StateMachine::address`] and [`StateMachine::host_names`] are never called. The engine has
///   its own node table.
/// - [`StateMachine::end_snapshot`] is called for an incomplete snapshot when the next one begins.
/// - An empty instance gets its initial [`StateMachine::on_batch_applied`] before its first use.
///
/// # Example
/// ```
/// use chainfire::{Bytes, EngineAdapter, EngineMachine, GroupId, LogId, StateMachine};
/// use engine::{Engine, EngineConfig};
///
/// #[derive(Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Reply = u64;
///
///     fn apply(&mut self, _: LogId, _command: &Bytes) -> u64 {
///         self.0 += 1;
///         self.0
///     }
/// }
///
/// impl EngineMachine for Counter {
///     fn encode_reply(count: u64, out: &mut Vec<u8>) {
///         out.extend(count.to_be_bytes());
///     }
///     fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
///         reply.extend(self.0.to_be_bytes());
///     }
///     fn digest(&self) -> u64 {
///         self.0
///     }
/// }
///
/// let dir = tempfile::tempdir()?;
/// let engine = Engine::builder(EngineConfig::single(dir.path(), 4))
///     .state_machine(|_group| Box::new(EngineAdapter::new(Counter::default())))
///     .start()?;
/// let reply = engine.client().write(GroupId(3), "increment").wait()?;
/// assert_eq!(*reply, 1u64.to_be_bytes());
/// engine.shutdown();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct EngineAdapter<M> {
    machine: M,
    /// Whether `on_batch_applied` has been called. The constructor cannot call it, because snapshot
    /// chunks may follow, and they must precede every other call.
    has_started: bool,
    snapshot_in_progress: bool,
}

impl<M: EngineMachine> EngineAdapter<M> {
    /// Wraps an empty state machine.
    #[must_use]
    pub const fn new(machine: M) -> Self {
        Self { machine, has_started: false, snapshot_in_progress: false }
    }

    /// Returns the state machine, for example after [`engine::OfflineNode::replay`].
    #[must_use]
    pub fn into_inner(self) -> M {
        self.machine
    }

    /// Returns the state machine, after its initial call to `on_batch_applied`.
    fn started(&mut self) -> &mut M {
        if !std::mem::replace(&mut self.has_started, true) {
            self.machine.on_batch_applied();
        }
        &mut self.machine
    }
}

impl<M: EngineMachine> engine::StateMachine for EngineAdapter<M> {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        let machine = self.started();
        while let Some((id, command, reply)) = batch.next_entry() {
            M::encode_reply(machine.apply(id, command), reply);
        }
        machine.on_batch_applied();
    }

    fn command_version(&self, command: &[u8]) -> u8 {
        self.machine.command_version(command)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.started().query(query, reply);
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }

    fn begin_snapshot(&mut self) -> bool {
        if self.snapshot_in_progress {
            self.machine.end_snapshot();
        }
        self.snapshot_in_progress = self.started().begin_snapshot();
        self.snapshot_in_progress
    }

    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        self.snapshot_in_progress = self.machine.snapshot_chunk(bytes, chunk);
        self.snapshot_in_progress
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.machine.restore_chunk(chunk).map_err(|error| RestoreError(error.0))
    }

    fn installed(&mut self) {
        self.has_started = true;
        self.machine.on_batch_applied();
    }
}
