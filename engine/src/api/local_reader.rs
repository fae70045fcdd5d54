//! Immediate reads: queries that a protocol runs during its callback, without a request.

use std::ops::Deref;

use bytes::Bytes;
use raft_core::GroupId;

/// Reads the replicas of the shard that holds a connection. The engine passes one to
/// [`Protocol::on_bytes_with_reader`](crate::Protocol::on_bytes_with_reader); implement it only to
/// test a protocol.
///
/// ```
/// use bytes::Bytes;
/// use engine::{GroupId, LocalReader, Op, ProtocolContext, Ticket};
///
/// /// Serves a query of a connection that has no request in flight.
/// fn serve(query: &[u8], context: &mut ProtocolContext<'_>, reader: &mut dyn LocalReader) {
///     match reader.read_now(GroupId(1), query) {
///         Some(reply) => context.output().extend_from_slice(&reply),
///         None => context.forward(GroupId(1), Op::Read(Bytes::copy_from_slice(query)), Ticket(0)),
///     }
/// }
/// ```
pub trait LocalReader {
    /// Runs a linearizable query at once. It overtakes the connection's requests in flight. No
    /// entry is applied during a callback, so all its reads see the same instant.
    ///
    /// Returns `None` if the query must be submitted as a request instead:
    /// - This shard has no running in-memory replica that is the sole voter or has a read lease.
    /// - An unapplied entry may change the reply, or the state machine does not
    ///   [allow the read](crate::StateMachine::allows_local_read).
    /// - The reply is not [final](crate::StateMachine::is_final), or the query panics.
    /// - The query needs another [step](crate::StateMachine::read_step). Its progress is dropped.
    /// - Such reads have used up the time slice or the reply bytes of this loop iteration.
    fn read_now(&mut self, group: GroupId, query: &[u8]) -> Option<LocalReply<'_>>;

    /// A cheap test to make before preparing a read. If it is false, [`Self::read_now`] declines
    /// every query for this group.
    fn may_read(&self, _group: GroupId) -> bool {
        true
    }

    /// Passes the next queries for a group to
    /// [`StateMachine::prefetch_reads`](crate::StateMachine::prefetch_reads), so that their cache
    /// misses overlap.
    fn prefetch_reads(&mut self, _group: GroupId, _queries: &mut dyn Iterator<Item = &[u8]>) {}
}

/// The reply of [`LocalReader::read_now`]. A short one borrows the shard's buffer.
#[derive(Debug)]
pub struct LocalReply<'a>(Memory<'a>);

#[derive(Debug)]
enum Memory<'a> {
    Borrowed(&'a [u8]),
    Shared(Bytes),
}

impl LocalReply<'_> {
    /// Keeps the reply beyond the next read. Only a borrowed one is copied.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        match self.0 {
            Memory::Borrowed(reply) => Bytes::copy_from_slice(reply),
            Memory::Shared(reply) => reply,
        }
    }
}

impl Deref for LocalReply<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Memory::Borrowed(reply) => reply,
            Memory::Shared(reply) => reply,
        }
    }
}

impl<'a> From<&'a [u8]> for LocalReply<'a> {
    fn from(reply: &'a [u8]) -> Self {
        Self(Memory::Borrowed(reply))
    }
}

impl From<Bytes> for LocalReply<'_> {
    fn from(reply: Bytes) -> Self {
        Self(Memory::Shared(reply))
    }
}
