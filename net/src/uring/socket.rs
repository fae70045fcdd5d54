//! One socket of the slab: what it is, what it wants, what the kernel holds of it.

use std::io;
use std::num::NonZeroU32;
use std::os::fd::{AsRawFd, OwnedFd};

use bytes::BytesMut;
use io_uring::types::{Fd, Timespec};
use socket2::SockAddr;

use super::op::{Op, OpSet};
use crate::tls::{Secure, TlsError};

/// What a socket is.
#[derive(Debug)]
pub(super) enum Role {
    Listener {
        /// How long to wait when descriptors or memory ran out.
        backoff: Timespec,
        /// Whether that wait is due or under way.
        stalled: bool,
    },
    Connecting {
        addr: SockAddr,
    },
    Stream,
}

/// How far a socket is on its way out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// It is not.
    Open,
    /// It closes when its output is sent.
    Flush,
    /// Its descriptor goes back to the owner when its output is sent.
    Release,
    /// It closes as soon as the kernel lets go of its buffers.
    Now,
}

/// A socket. Lives in a box from its first operation to its last completion: operations point
/// into it.
#[derive(Debug)]
pub(super) struct Socket {
    /// `None` only if the socket could not be made; it is ending then.
    pub(super) fd: Option<OwnedFd>,
    pub(super) role: Role,
    pub(super) ending: Ending,
    /// Why it ends, if it failed.
    pub(super) error: Option<io::Error>,
    pub(super) in_flight: OpSet,
    /// The operations whose cancelling is in flight.
    pub(super) cancels: OpSet,
    /// The operations that need no (further) cancelling.
    pub(super) cancelled: OpSet,
    /// Whether it is on the list of sockets to look at when submitting.
    pub(super) dirty: bool,
    pub(super) paused: bool,
    /// Whether the owner still owes it output, end of stream or not.
    pub(super) held: bool,
    /// Whether the peer has said that it sends no more.
    pub(super) ended: bool,
    /// The kernel's while a receive is in flight; empty before the first, and if it is shared.
    pub(super) receive_buffer: Box<[u8]>,
    /// The length of that buffer, if it differs from the limit of all sockets.
    pub(super) recv_bytes: Option<NonZeroU32>,
    /// Whether it receives into buffers that it shares with others.
    pub(super) shares: bool,
    /// Whether it waits for one of these.
    pub(super) starved: bool,
    /// Whether there was more to receive when it last did.
    pub(super) has_more: bool,
    pub(super) input: BytesMut,
    /// The most bytes `input` held since it was last empty.
    pub(super) input_peak: usize,
    /// What the owner appends to.
    pub(super) filling: Vec<u8>,
    /// The kernel's while a send is in flight.
    pub(super) sending: Vec<u8>,
    /// How much of `sending` is sent.
    pub(super) sent: usize,
    /// Stands between what travels and `input` and `filling`, if it does.
    pub(super) secure: Option<Box<Secure>>,
}

impl Socket {
    pub(super) fn new(fd: Option<OwnedFd>, role: Role) -> Self {
        Self {
            fd,
            role,
            ending: Ending::Open,
            error: None,
            in_flight: OpSet::default(),
            cancels: OpSet::default(),
            cancelled: OpSet::default(),
            dirty: false,
            paused: false,
            held: false,
            ended: false,
            receive_buffer: Box::default(),
            recv_bytes: None,
            shares: false,
            starved: false,
            has_more: false,
            input: BytesMut::new(),
            input_peak: 0,
            filling: Vec::new(),
            sending: Vec::new(),
            sent: 0,
            secure: None,
        }
    }

    /// The descriptor for an operation; an invalid one if there is none.
    pub(super) fn raw_fd(&self) -> Fd {
        Fd(self.fd.as_ref().map_or(-1, AsRawFd::as_raw_fd))
    }

    /// Bytes that the kernel has not taken yet.
    pub(super) fn pending_output(&self) -> usize {
        self.sending.len() - self.sent + self.filling.len()
    }

    /// Whether there is something to send.
    pub(super) fn has_output(&self) -> bool {
        let closes = self.ending == Ending::Flush;
        let wants = |secure: &Secure| secure.wants_seal() || closes && !secure.is_finished();
        self.pending_output() > 0 || self.secure.as_deref().is_some_and(wants)
    }

    /// Makes what is to travel of what was appended, once everything before has left.
    pub(super) fn seal(&mut self) {
        let Some(secure) = &mut self.secure else {
            std::mem::swap(&mut self.sending, &mut self.filling);
            return self.filling.clear();
        };
        self.sending.clear();
        let mut sealed = secure.seal(&self.filling, &mut self.sending);
        self.filling.clear();
        if self.ending == Ending::Flush {
            secure.finish();
            sealed = sealed.and_then(|()| secure.seal(&[], &mut self.sending));
        }
        if let Err(error) = sealed {
            self.fail(error);
        }
    }

    pub(super) fn is_connecting(&self) -> bool {
        matches!(self.role, Role::Connecting { .. })
    }

    pub(super) fn is_listener(&self) -> bool {
        matches!(self.role, Role::Listener { .. })
    }

    /// Whether a receive should be armed.
    pub(super) fn wants_receive(&self, input_bytes_max: usize) -> bool {
        matches!(self.role, Role::Stream)
            && self.ending == Ending::Open
            && !self.paused
            && !self.ended
            && !self.starved
            && !self.in_flight.contains(Op::Receive)
            && self.input.len() < input_bytes_max
    }

    /// Whether a send should be armed.
    pub(super) fn wants_send(&self) -> bool {
        matches!(self.role, Role::Stream)
            && self.ending != Ending::Now
            && !self.in_flight.contains(Op::Send)
            && self.has_output()
    }

    /// Whether an end has nothing left to wait for but the kernel.
    pub(super) fn is_drained(&self) -> bool {
        match self.ending {
            Ending::Open => false,
            Ending::Now => true,
            Ending::Flush | Ending::Release => !self.is_connecting() && !self.has_output(),
        }
    }

    /// Whether the kernel holds nothing of it.
    pub(super) fn is_quiet(&self) -> bool {
        self.in_flight.is_empty() && self.cancels.is_empty()
    }

    /// An end of stream closes the socket, after its output, unless the owner is not done.
    pub(super) fn heed_end_of_stream(&mut self) {
        if self.ended && !self.held && !self.paused && self.ending == Ending::Open {
            self.ending = Ending::Flush;
        }
    }

    /// The other side is not who it should be: it is told so, then this ends.
    pub(super) fn refuse(&mut self, error: TlsError) {
        if self.ending != Ending::Now {
            self.ending = Ending::Flush;
            self.error = Some(io::Error::new(io::ErrorKind::PermissionDenied, error));
            self.filling.clear();
        }
    }

    /// It ends because of `error`; a first error stays.
    pub(super) fn fail(&mut self, error: io::Error) {
        if self.ending != Ending::Now {
            self.ending = Ending::Now;
            self.error = Some(error);
        }
    }
}
