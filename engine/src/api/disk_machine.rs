//! The interface of state machines that keep their state on disk.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use raft_core::{GroupId, Index};

use super::apply_batch::ApplyBatch;
use super::disk_space::DiskSpace;
use super::evaluator::Evaluator;
use super::footprint::Footprint;
use super::mailbox::Mailbox;
use super::splits::Splits;

pub(crate) const NO_ADOPTION: &str = "a split needs `DiskStore::adopt_part`; implement it";

/// The result of a [`DiskStateMachine`].
pub type MachineResult<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// The chunks of a snapshot. About 1 MiB each is best, and 64 MiB is the limit.
pub type SnapshotChunks = Box<dyn Iterator<Item = MachineResult<Vec<u8>>> + Send>;

/// Runs a query on a pinned state, and appends the result to the buffer. Returned by
/// [`DiskStateMachine::read_view`].
pub type ReadView = Box<dyn Fn(&[u8], &mut Vec<u8>) -> MachineResult + Send + Sync>;

/// The result of [`DiskStateMachine::read_immediately`].
#[non_exhaustive]
pub enum ImmediateRead {
    /// The reply is complete.
    Served,
    /// A reader thread runs the query on this [view](DiskStateMachine::read_view).
    Pinned(ReadView),
    /// The query takes the usual way.
    Declined,
}

impl std::fmt::Debug for ImmediateRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Served => "Served",
            Self::Pinned(_) => "Pinned(..)",
            Self::Declined => "Declined",
        })
    }
}

/// A replicated state machine that stores its own state, for example in redb or RocksDB. See
/// `docs/engine/ON-DISK.md`.
///
/// Its methods run on a thread pool, one at a time, and may block. `apply` must be
/// [deterministic](crate::StateMachine#determinism). Return errors for local faults, and reply to
/// invalid input instead.
///
/// An error or a panic in `read`, `digest`, `snapshot` or its chunks fails only that operation, so
/// these must leave the state usable. One in a method that writes stops this replica. If it has
/// only lacked disk space, the state machine is dropped and opened again later, as after a crash.
pub trait DiskStateMachine: 'static {
    /// Returns the index that [`DiskStateMachine::apply`] has stored last, or zero if there is
    /// none. After a restore, it may be zero or the value in the snapshot. Prefer that value: while
    /// it is zero, the engine keeps the snapshot file, and restores it again at each start.
    fn applied_index(&self) -> Index;

    /// Applies entries until [`ApplyBatch::next_entry`] returns `None`.
    ///
    /// Store the index of the last entry **atomically with its changes**. They need not be durable:
    /// a crash may undo any number of the latest calls, back to the last [`sync`](Self::sync).
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult;

    /// Runs a query on the current state and appends the result to `reply`.
    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult;

    /// Pins the current state, so that reads run on several threads and delay no write. With
    /// `None`, the next query goes to [`read`](Self::read). An error fails only that query.
    ///
    /// The view **must not see later changes**: use a read transaction or a snapshot of the
    /// database. Pinning must be quick, because it may happen for every read. All views are dropped
    /// before the state machine is, and so before its state is restored or destroyed.
    fn read_view(&mut self) -> MachineResult<Option<ReadView>> {
        Ok(None)
    }

    /// Serves a query, or pins a view for it, if that needs no waiting. This saves the read up to
    /// three changes of thread. It is offered every query before the other methods are.
    ///
    /// **It may run on the shard's thread, and must not block:** no disk, no lock that is held
    /// during I/O, and no more than about a millisecond of work. Decline on any error. A panic
    /// declines too. Unless the query is served, what was appended to `reply` is discarded.
    fn read_immediately(&mut self, query: &[u8], reply: &mut Vec<u8>) -> ImmediateRead {
        let _ = (query, reply);
        ImmediateRead::Declined
    }

    /// Returns a reply for a query that a [view](Self::read_view) is running, if that takes too
    /// long through its own fault. The view's own reply is then discarded. `query` is the very
    /// slice that the view got.
    ///
    /// It is called for all running queries once the group's oldest read has waited for 8 election
    /// timeouts. At 10, the database counts as stalled, and a new leader repeats the reads.
    fn expire_read(&mut self, query: &[u8]) -> Option<Vec<u8>> {
        let _ = query;
        None
    }

    /// Returns whether the leader passes this write to an [evaluator](Self::evaluator), and logs
    /// the result in its place. This runs on the shard's thread.
    ///
    /// `apply` must still accept the write itself if release 0.1.4 of the engine did: leaders log
    /// it unchanged while a node [runs that release](crate::NodeView::has_old_peers).
    #[must_use]
    fn is_evaluated(write: &[u8]) -> bool {
        let _ = write;
        false
    }

    /// Pins the current state for the evaluation of the next writes. Like a
    /// [view](Self::read_view), the evaluator must not see later changes.
    ///
    /// Unless it `may_block`, **this runs on the shard's thread**, under the rules of
    /// [`read_immediately`](Self::read_immediately). Return `None` to be called again on the pool.
    /// There, `None` fails the first write.
    fn evaluator(&mut self, may_block: bool) -> MachineResult<Option<Evaluator>> {
        let _ = may_block;
        Err("an evaluated write needs `DiskStateMachine::evaluator`; implement it".into())
    }

    /// Returns whether the running evaluator is given up. It is asked 16 times per election
    /// timeout. The writes then go to a new evaluator, which must fail the one that was at fault.
    ///
    /// The old one keeps its thread and its pinned state until it returns, possibly after the state
    /// machine was dropped. One that runs for 16 election timeouts counts as a stalled database.
    fn expire_evaluation(&mut self) -> bool {
        false
    }

    /// Makes the current state durable. The engine may then compact the log.
    fn sync(&mut self) -> MachineResult;

    /// Returns the current state. Entries are applied between the chunks, and must not appear in
    /// them. The chunks may never be read, so pin the state instead of copying it.
    fn snapshot(&mut self) -> MachineResult<SnapshotChunks>;

    /// Stores the next chunk of a snapshot in a new, empty state machine. This need not be atomic:
    /// after a crash, the state is destroyed and the restore starts again.
    fn restore(&mut self, chunk: &[u8]) -> MachineResult;

    /// Called after the last chunk.
    fn finish_restore(&mut self) -> MachineResult {
        Ok(())
    }

    /// Returns a checksum of the state, for
    /// [`ClusterAdmin::compare_replicas`](crate::ClusterAdmin::compare_replicas), or `None` if
    /// there is none. All replicas compute it at once, so keep a running checksum of a large state.
    fn digest(&mut self) -> MachineResult<Option<u64>> {
        Ok(None)
    }

    /// Like [`StateMachine::command_version`](crate::StateMachine::command_version). This one runs
    /// on the shard's thread.
    #[must_use]
    fn command_version(command: &[u8]) -> u8 {
        let _ = command;
        0
    }

    /// Like [`StateMachine::command_footprint`](crate::StateMachine::command_footprint). This one
    /// runs on the shard's thread, and must not block.
    fn command_footprint(command: &[u8], footprint: &mut Footprint) {
        let _ = command;
        footprint.add_everything();
    }

    /// Like [`StateMachine::query_footprint`](crate::StateMachine::query_footprint). This one runs
    /// on the shard's thread, and its result must hold in every state.
    fn query_footprint(query: &[u8], footprint: &mut Footprint) {
        let _ = query;
        footprint.add_everything();
    }

    /// Turns the [reserve](DiskSpace) on. While only that is left of the disks, a command is
    /// refused unless the returned function accepts it. With `None`, writes go on until they fail.
    ///
    /// Accept deletions, and the small commands that they depend on, such as the opening of a
    /// session or the mail of a transaction. The function runs on the shard's thread, and gets the
    /// same bytes as `apply`.
    #[must_use]
    fn reserve_filter() -> Option<fn(&[u8]) -> bool> {
        None
    }

    /// Like [`StateMachine::mailbox`](crate::StateMachine::mailbox). Store [`Mailbox::encode`] with
    /// the applied index. The shard gets a copy of the mailbox after each batch.
    fn mailbox(&self) -> Option<&Mailbox> {
        None
    }

    /// Returns the embedded [`Splits`], if this state machine can split. Its store must then
    /// implement [`DiskStore::adopt_part`] and [`DiskStore::discard_part`].
    fn splits(&self) -> Option<&Splits> {
        None
    }

    /// Like [`StateMachine::timer_command`](crate::StateMachine::timer_command).
    fn timer_command(&self) -> Option<Bytes> {
        None
    }

    /// Like [`StateMachine::is_settled`](crate::StateMachine::is_settled).
    fn is_settled(&self) -> bool {
        true
    }
}

/// Opens and destroys the on-disk state machines of a node. A function with the signature of `open`
/// implements it.
pub trait DiskStore: Send + Sync + 'static {
    /// The state machine of each group.
    type Machine: DiskStateMachine + Send;

    /// Opens the state machine of a group, or creates an empty one. `dir` exists, lies within the
    /// data directory, and belongs to this replica alone.
    fn open(&self, group: GroupId, dir: &Path) -> MachineResult<Self::Machine>;

    /// Durably deletes a group's state outside its directory, such as its range of a shared
    /// database. Its state machine is not open, and there may be no state.
    fn destroy(&self, group: GroupId) -> MachineResult {
        let _ = group;
        Ok(())
    }

    /// Atomically makes the part that a [split](Splits::apply) has detached for `child` the state
    /// of that group. Its applied index must be that of the split's entry. Does nothing if there is
    /// no such part, or no longer.
    ///
    /// The child's state machine is not open. It is opened in `dir` and synced next, so this change
    /// need not be durable.
    fn adopt_part(&self, child: GroupId, dir: &Path) -> MachineResult {
        let _ = (child, dir);
        Err(NO_ADOPTION.into())
    }

    /// Deletes the part that was detached for `child`, unless it was adopted or there is none. This
    /// need not be durable. The child may be running with a state that it has got by snapshot.
    fn discard_part(&self, child: GroupId) -> MachineResult {
        let _ = child;
        Ok(())
    }

    /// Returns whether all groups are in one database, so that [`DiskStateMachine::sync`] on any of
    /// them makes all durable. The engine then shares syncs and [commits](Self::commit_applied).
    fn shares_database(&self) -> bool {
        false
    }

    /// Atomically writes the changes that [`DiskStateMachine::apply`] has staged in these state
    /// machines. They need not be durable. Each `apply` is followed by this call, before its
    /// replies are sent and before any other method runs.
    ///
    /// With a shared database, a call has up to 256 groups of one shard. An error stops them all.
    /// Calls for other groups may run at the same time.
    fn commit_applied(&self, machines: &mut [&mut Self::Machine]) -> MachineResult {
        let _ = machines;
        Ok(())
    }

    /// Returns the room that the state machines have left. The default measures `dir`, which holds
    /// the replicas' directories. It is called beside any other call: after a failed write and,
    /// with a [reserve](DiskStateMachine::reserve_filter), 1 to 20 times a second by each shard.
    ///
    /// Implement it for a database on another disk, for one that reuses deleted pages without
    /// shrinking its file, or to choose the reserve.
    fn space(&self, dir: &Path) -> MachineResult<DiskSpace> {
        Ok(DiskSpace::of(dir)?)
    }

    /// Returns whether a shared database that has just lacked space is unusable until it is
    /// [reopened](Self::reopen), as redb is. A failed sync may have lost changes, so after one,
    /// `false` stops the replicas until the node restarts.
    fn needs_reopen(&self) -> bool {
        false
    }

    /// Closes and opens a shared database after a lack of space, if it
    /// [needs that](Self::needs_reopen). All its state machines have been dropped, and it may lose
    /// what was not synced. After an error, it is called again later.
    fn reopen(&self) -> MachineResult {
        Ok(())
    }
}

impl<M, F> DiskStore for F
where
    M: DiskStateMachine + Send,
    F: Fn(GroupId, &Path) -> MachineResult<M> + Send + Sync + 'static,
{
    type Machine = M;

    fn open(&self, group: GroupId, dir: &Path) -> MachineResult<M> {
        self(group, dir)
    }
}
