//! The state machine interface that embedders implement.

use bytes::Bytes;
use raft_core::{GroupId, LogId, Prefetcher};

use super::apply_batch::ApplyBatch;
use super::error::RestoreError;
use super::evaluation::EvaluationBatch;
use super::footprint::Footprint;
use super::mailbox::Mailbox;
use super::read_progress::ReadProgress;
use super::request::Op;
use super::splits::Splits;
use super::staging::Staging;

/// The size of a snapshot chunk, in bytes. Processing one takes well under a millisecond, even with
/// page faults.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;

/// Creates the state machine of a group, on the shard that will own it.
pub(crate) type MachineFactory = dyn Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync;

/// A replicated state machine. Each replica has one instance, which stays on one shard.
///
/// It need not be `Send`: the shard's thread creates, calls and drops it. For state that is
/// stored in a database, implement [`DiskStateMachine`](crate::DiskStateMachine) instead.
///
/// | For | Implement |
/// |---|---|
/// | Every state machine | `apply`, `read`, `digest` |
/// | Log compaction | `begin_snapshot`, `snapshot_chunk`, `restore_chunk` |
/// | Rolling upgrades | `command_version` |
/// | Messages and transactions | `mailbox`, `timer_command`, `is_settled` |
/// | Commands larger than a log entry | `staging`, `timer_command` |
/// | Splits | `splits`, `take_part`, and those for log compaction |
/// | Decisions on the leader | `defers_replies`, `admit`, `proposed`, `evaluate`, `is_final` |
/// | Reads under leases | `command_footprint`, `query_footprint`, `allows_local_read` |
/// | Wall-clock time | `next_deadline`, `deadline_command`, `restamp` |
/// | State that other threads see | `installed` |
/// | Speed | `read_shared`, `read_step`, `prefetch_reads`, `prefetch_apply` |
/// | Freeing memory | `free_garbage`, `drop_step`, `defragment` |
///
/// # Determinism
/// `apply` receives the same entries in the same order on every replica and must produce the same
/// state and replies. It must not read a clock or a random source: put such inputs in the entry.
/// `read` must not affect later `apply` calls.
///
/// # Panics
/// A panic in a method that changes nothing, such as `read`, `admit`, `digest` or those for
/// snapshots, fails only that operation. A request gets
/// [`AdminError::NotMade`](crate::AdminError::NotMade) and is not retried. For `evaluate`, and for
/// reads that change the state temporarily, see [`StateMachine::is_intact`]. After a panic in
/// `mailbox` or in a method for timers or deadlines, the engine calls it again within an election
/// timeout.
///
/// After a panic in `proposed` or `defragment`, the replica is *reloaded*: it stops, with
/// [`Event::Faulted`](crate::Event::Faulted), and a new instance starts from its snapshot and log.
///
/// A replay would repeat a panic in `apply`, `installed` or `free_garbage`, so the replica stops,
/// with [`Event::Faulted`](crate::Event::Faulted), until its node restarts. The same command may
/// stop the other replicas too, so reply to invalid input with an error instead. A panic in the
/// constructor or `defers_replies` stops the shard, and one during the restore at startup fails
/// the start.
pub trait StateMachine: 'static {
    /// Applies committed entries in order. Call [`ApplyBatch::next_entry`] until it returns `None`,
    /// and append one reply per entry.
    ///
    /// A slow entry delays the other groups of the shard, which keep their leaders for up to ten
    /// election timeouts. They run between slow entries, and [between steps](ApplyBatch::end_step).
    fn apply(&mut self, batch: &mut ApplyBatch<'_>);

    /// Returns the command version that introduced `command`, or `u8::MAX` if the command is newer
    /// than this program. Called for every command, so it should be fast.
    ///
    /// Replicas must interpret commands identically, even during a rolling upgrade. Never change
    /// the effect of a command: add a new command with a new version, and raise
    /// [`EngineConfig::command_version`](crate::EngineConfig::command_version). A leader refuses a
    /// command that a member is known not to support. A replica that finds an unsupported command
    /// in its log stops there until its node is upgraded.
    fn command_version(&self, command: &[u8]) -> u8 {
        let _ = command;
        0
    }

    /// Runs a query on the current state and appends the result to `reply`. For
    /// [`Op::Read`](crate::Op::Read), the engine first confirms leadership, so the result is
    /// linearizable.
    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>);

    /// The engine's entry point for queries; calls [`StateMachine::read`] by default. To avoid a
    /// copy, return the reply as shared memory and append nothing.
    fn read_shared(&mut self, query: &[u8], reply: &mut Vec<u8>) -> Option<Bytes> {
        self.read(query, reply);
        None
    }

    /// Runs a linearizable query, or its next step; calls [`StateMachine::read_shared`] by default.
    ///
    /// To let the shard serve its other groups during a long query, do a few milliseconds of it and
    /// call [`ReadProgress::suspend`]. This method is then called again with the same arguments,
    /// before any entry is applied. The reply of such a query must be [final](Self::is_final).
    /// Only a [`LocalReader`](crate::LocalReader) abandons a query after its first step.
    fn read_step(
        &mut self,
        query: &[u8],
        progress: &mut ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        let _ = progress;
        self.read_shared(query, reply)
    }

    /// A prefetch hint: these queries are likely to run next, in this order.
    fn prefetch_reads(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
        let _ = queries;
    }

    /// A prefetch hint on a shard with many active groups: `command` is applied next, and this
    /// value is being loaded into the CPU cache. Returns whether to call it again with the next
    /// `step`, counted from 0. `command` may be invalid or of a newer version.
    ///
    /// The engine runs each step on several groups, so that their cache misses overlap. A step
    /// should read only what earlier steps have loaded, and pass what that points to to `cache`.
    fn prefetch_apply(&self, command: &[u8], step: usize, cache: Prefetcher) -> bool {
        let _ = (command, step, cache);
        false
    }

    /// Returns whether a read reply is valid although entries proposed before the query are still
    /// unapplied. If not, the query runs again after they are applied. Called for every such reply,
    /// so it should be fast.
    fn is_final(&self, reply: &[u8]) -> bool {
        let _ = reply;
        true
    }

    /// Returns whether any up-to-date replica may run this query now, without
    /// [`admit`](Self::admit) and [`restamp`](Self::restamp). Return `false` if it needs the leader
    /// or reads a locked key. Called for every local read, and again after a wait, so it should be
    /// fast. By default, it is true unless the state machine [defers
    /// replies](Self::defers_replies).
    fn allows_local_read(&self, query: &[u8]) -> bool {
        let _ = query;
        !self.defers_replies()
    }

    /// Adds the keys that `command` may change or lock. By default that is everything, so a read
    /// under a [lease](crate::EngineConfig::read_leases) waits for all unapplied entries.
    ///
    /// Earlier entries may be unapplied too, so the result must hold whatever they do. `command`
    /// may be invalid or of a newer version.
    fn command_footprint(&self, command: &[u8], footprint: &mut Footprint) {
        let _ = command;
        footprint.add_everything();
    }

    /// Adds the keys on which the reply to `query` depends in the current state. By default that is
    /// everything. Called only while entries are unapplied.
    fn query_footprint(&self, query: &[u8], footprint: &mut Footprint) {
        let _ = query;
        footprint.add_everything();
    }

    /// Returns a checksum of the whole state, equal on all replicas at the same log index. Called
    /// by [`ClusterAdmin::compare_replicas`](crate::ClusterAdmin::compare_replicas), and blocks the
    /// shard like a slow entry.
    fn digest(&self) -> u64;

    /// Called after a [panic](StateMachine#panics) in a method that changes nothing. Returns
    /// whether no temporary change was left behind; if one was, the replica is reloaded. With
    /// `None`, the default, that happens only after `evaluate`, which commonly makes such changes.
    /// If a snapshot has left the change, the replica stops, because a replay would take another.
    fn is_intact(&self) -> Option<bool> {
        None
    }

    /// Returns the embedded [`Mailbox`], if this state machine exchanges messages with other
    /// groups.
    fn mailbox(&self) -> Option<&Mailbox> {
        None
    }

    /// Returns the embedded [`Staging`], if this state machine accepts commands that are larger
    /// than a log entry.
    fn staging(&self) -> Option<&Staging> {
        None
    }

    /// Returns the embedded [`Splits`], if this state machine can split.
    fn splits(&self) -> Option<&Splits> {
        None
    }

    /// Gives up the part that the last batch has [detached](Splits::apply) for `child`. It becomes
    /// that group's state machine, perhaps on another shard. Returns `None` for an earlier split.
    fn take_part(&mut self, child: GroupId) -> Option<Box<dyn StateMachine + Send>> {
        let _ = child;
        None
    }

    /// Returns whether a [`Cut`](crate::Cut) may show the current state. Return `false` during the
    /// short steps of a protocol between groups at which a reader could not make sense of it. The
    /// cut is then attempted again.
    fn is_settled(&self) -> bool {
        true
    }

    /// Replaces the timestamp in a request that another node forwarded with `unix_ms`, the wall
    /// clock of this node. Implement it if requests carry a time, so that a wrong clock affects
    /// only the groups that its node leads. The result must be the same variant of [`Op`].
    ///
    /// Not called for mailbox packets.
    fn restamp(&self, op: Op, unix_ms: u64) -> Op {
        let _ = unix_ms;
        op
    }

    /// Returns whether this state machine implements [`StateMachine::admit`]. A new leader then
    /// takes requests only after it has applied the entries of earlier terms, and followers serve
    /// only the linearizable reads that [`StateMachine::allows_local_read`] permits.
    fn defers_replies(&self) -> bool {
        false
    }

    /// On the leader: decides how a write or a linearizable read is submitted. `unix_ms` is this
    /// node's wall clock. Called for every request, so it should be fast.
    ///
    /// The entries that are not applied yet are those reported to [`StateMachine::proposed`].
    fn admit(&self, op: &Op, unix_ms: u64) -> Admission {
        let _ = (op, unix_ms);
        Admission::default()
    }

    /// On the leader: computes the commands for the writes that [`Admission::evaluate`] has marked.
    /// All proposed entries are applied. The batch has the waiting writes, marked or not.
    ///
    /// Take writes in order, and [replace](EvaluationBatch::replace) the marked ones. A replacement
    /// is applied, if at all, after the writes that were taken before it, with only logged reads in
    /// between. Stop at a write whose effect cannot be predicted; marked writes that were not taken
    /// arrive in a later batch.
    ///
    /// This may use clocks and random numbers, but must leave the replicated state unchanged. The
    /// same write may be evaluated more than once.
    fn evaluate(&mut self, batch: &mut EvaluationBatch<'_>) {
        let _ = batch;
    }

    /// On the leader: `command` was appended to the log. It may never be applied, so this must not
    /// change the replicated state.
    fn proposed(&mut self, id: LogId, command: &Bytes) {
        let _ = (id, command);
    }

    /// Returns a command that the leader proposes every two election timeouts, for as long as this
    /// returns one. Counting these commands gives deterministic timeouts. Called after every batch
    /// on the leader, so it should be fast.
    fn timer_command(&self) -> Option<Bytes> {
        None
    }

    /// Returns the Unix time, in milliseconds, from which the leader should propose
    /// [`StateMachine::deadline_command`], for example to expire data in an idle group. Called
    /// after every batch on the leader, so it should be fast.
    fn next_deadline(&self) -> Option<u64> {
        None
    }

    /// Returns the command to propose once the leader's wall clock, `unix_ms`, has reached
    /// [`StateMachine::next_deadline`]. It is repeated, at most every 10 ms, until the deadline
    /// moves, and may be applied late or more than once.
    fn deadline_command(&self, unix_ms: u64) -> Option<Bytes> {
        let _ = unix_ms;
        None
    }

    /// Starts a snapshot of the current state and abandons any snapshot in progress. Entries
    /// applied later must not appear in it. Must be fast: pin the state or use copy-on-write.
    ///
    /// Returns `false`, the default, if snapshots are unsupported. The whole log is then retained
    /// and replayed at every start.
    fn begin_snapshot(&mut self) -> bool {
        false
    }

    /// Appends the next chunk of the snapshot to `chunk`: about `bytes` bytes, and at most 64 MiB.
    /// Returns whether more chunks follow. Calls are interleaved with `apply` and `read`.
    ///
    /// Required if `begin_snapshot` returns `true`: without it, each snapshot fails.
    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        let _ = (bytes, chunk);
        panic!("begin_snapshot returned true, but snapshot_chunk is not implemented")
    }

    /// Restores the next chunk of a snapshot into a newly created state machine. All chunks arrive
    /// unchanged, in order and before any other call. On an error this instance is dropped, so the
    /// previous state is never partially replaced.
    ///
    /// # Errors
    /// [`RestoreError`] if the chunk is invalid.
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let _ = chunk;
        Err(RestoreError("this state machine does not support snapshots"))
    }

    /// Called when the restored state becomes the group's state. Publish shared data here.
    fn installed(&mut self) {}

    /// Frees part of the memory of deleted data, in well under a millisecond. Returns whether more
    /// remains. Every replica calls it after each batch and after taking snapshot chunks, and then
    /// in further loop iterations until it returns `false`. It must not change the replicated
    /// state.
    fn free_garbage(&mut self) -> bool {
        false
    }

    /// Copies the next part of the state to new allocations and frees the old ones, in well under a
    /// millisecond. Returns whether more remains; the call after a `false` starts a new pass.
    ///
    /// After many deletions, the remaining data keeps a few bytes of every allocator page in use.
    /// The copies fill some of those pages, so the others become free. Called only during
    /// [`Client::defragment`](crate::Client::defragment), between any other calls. It must not
    /// change the replicated state.
    fn defragment(&mut self) -> bool {
        false
    }

    /// Frees part of a retired state machine, in well under a millisecond. Returns whether more
    /// remains. Called once per loop iteration until it returns `false`; then the instance is
    /// dropped.
    fn drop_step(&mut self) -> bool {
        false
    }
}

/// How the leader submits a request. The default is to submit it unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Admission {
    pub(crate) may_wait: bool,
    pub(crate) evaluates: bool,
    pub(crate) may_be_stale: bool,
    pub(crate) command: Option<Bytes>,
    pub(crate) query: Option<Bytes>,
}

impl Admission {
    /// The reply may be [deferred](ApplyBatch::defer). Until it comes, the leader holds back the
    /// later requests of the same [pipeline](crate::Protocol::pipeline) to this group. Forwarded
    /// requests and those of other callers are not held back.
    #[must_use]
    pub fn may_wait(self) -> Self {
        Self { may_wait: true, ..self }
    }

    /// Never proposes this write, but its replacement from [`StateMachine::evaluate`]. Until then,
    /// the leader holds back the group's later writes, and the reads that must follow them.
    #[must_use]
    pub fn evaluate(self) -> Self {
        Self { evaluates: true, ..self }
    }

    /// Serves this read without confirming the leadership, which can save a round trip. It may miss
    /// the writes of a later leader and overtake earlier reads, so its caller must validate it.
    #[must_use]
    pub fn may_be_stale(self) -> Self {
        Self { may_be_stale: true, ..self }
    }

    /// Proposes `command` in place of the write or read.
    #[must_use]
    pub fn propose(self, command: Bytes) -> Self {
        Self { command: Some(command), query: None, ..self }
    }

    /// Runs the linearizable `query` in place of the request, and replies with its result. This
    /// refuses a write without logging it.
    #[must_use]
    pub fn read(self, query: Bytes) -> Self {
        Self { command: None, query: Some(query), ..self }
    }

    /// Returns the query that replaces the request, if any.
    #[must_use]
    pub fn query(&self) -> Option<&Bytes> {
        self.query.as_ref()
    }

    /// Returns the command that replaces the request, if any.
    #[must_use]
    pub fn command(&self) -> Option<&Bytes> {
        self.command.as_ref()
    }
}
