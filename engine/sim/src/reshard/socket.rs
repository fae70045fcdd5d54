//! The state that the engine keeps for a client connection or a worker.

use bytes::BytesMut;
use engine::internal::bare::{RequestOptions, follower_read};
use engine::{ConnectionWaker, GroupId, NodeView, Op, Outcome, Protocol, Ticket};

use super::write_order::WriteOrder;
use crate::Nanos;

/// The offset of the group in the request of a follower read.
const GROUP_OFFSET: usize = 16;

/// Returns the group of a follower read, which is addressed to a shard, or `None` for any other
/// request.
pub(super) fn follower_read_group(address: GroupId, op: &Op, view: &NodeView) -> Option<GroupId> {
    let Op::Read(request) = op else { return None };
    let group = GroupId(u64::from_le_bytes(*request.get(GROUP_OFFSET..)?.first_chunk()?));
    let (shard, Op::Read(header)) = follower_read(group, &[], view) else { return None };
    (shard == address && request.starts_with(&header)).then_some(group)
}

/// The server side of a connection, or a sequencer.
pub(super) struct Socket {
    pub(super) protocol: Box<dyn Protocol>,
    is_worker: bool,
    pub(super) input: BytesMut,
    pub(super) is_input_closed: bool,
    pub(super) outcomes: Vec<(Ticket, Outcome)>,
    pub(super) outstanding: usize,
    /// A write was submitted since the connection last had no request in flight.
    wrote: bool,
    /// The protocol called `hold` when it was last fed.
    pub(super) asked_hold: bool,
    pub(super) wants_input: bool,
    /// A `Resume` event is queued.
    pub(super) is_resuming: bool,
    /// The calls that have submitted requests since the last output.
    pub(super) round_trips: u64,
    pub(super) order: WriteOrder,
    pub(super) waker: ConnectionWaker,
    /// When the protocol's timer expires.
    pub(super) timer: Option<Nanos>,
    /// A call of `on_wake` is due.
    pub(super) is_woken: bool,
}

impl Socket {
    pub(super) fn new(protocol: Box<dyn Protocol>, is_worker: bool) -> Self {
        Self {
            protocol,
            is_worker,
            input: BytesMut::new(),
            is_input_closed: false,
            outcomes: Vec::new(),
            outstanding: 0,
            wrote: false,
            asked_hold: false,
            wants_input: false,
            is_resuming: false,
            round_trips: 0,
            order: WriteOrder::default(),
            waker: ConnectionWaker::default(),
            timer: None,
            is_woken: is_worker,
        }
    }

    /// A worker has no output, so new work restarts the count of its round trips.
    pub(super) fn note_wakeup(&mut self) {
        self.round_trips *= u64::from(!self.is_worker);
    }

    pub(super) fn awaits_outcome(&self) -> bool {
        self.outstanding > 0 || self.protocol.has_delegated_write()
    }

    /// Counts new requests as in flight, and adds their options.
    pub(super) fn submit(
        &mut self,
        connection: u64,
        requests: Vec<(GroupId, Op, Ticket)>,
        forwarded: &[usize],
    ) -> Vec<(GroupId, Op, Ticket, RequestOptions)> {
        self.wrote &= self.outstanding > 0;
        self.outstanding += requests.len();
        let options = RequestOptions::default().connection(connection, self.protocol.pipeline());
        let with_options = |(index, (group, op, ticket))| {
            self.wrote |= matches!(op, Op::Write(_)) && ticket != Ticket::NOBODY && !self.is_worker;
            if matches!(op, Op::Write(_)) && !forwarded.contains(&index) {
                self.order.submitted(group, ticket);
            }
            let options = options.forward(forwarded.contains(&index)).follows_writes(self.wrote);
            (group, op, ticket, options.unawaited(ticket == Ticket::NOBODY))
        };
        requests.into_iter().enumerate().map(with_options).collect()
    }
}
