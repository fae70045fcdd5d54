//! The state of one socket, including its buffers and in-flight operations.

use std::io;
use std::num::NonZeroU32;
use std::os::fd::{AsRawFd, OwnedFd};

use bytes::BytesMut;
use io_uring::types::{Fd, Timespec};
use socket2::SockAddr;

use super::op::{Op, OpSet};
use crate::tls::{Secure, TlsError};

#[derive(Debug)]
pub(super) enum Role {
    Listener {
        /// How long to wait after a failed accept, as when descriptors or memory run out.
        backoff: Timespec,
        /// Whether that wait is pending or in flight.
        stalled: bool,
        /// Whether it accepts one connection at a time, and none while it is paused.
        is_pausable: bool,
    },
    Connecting {
        addr: Box<SockAddr>,
    },
    Stream,
}

/// Whether and how a socket is closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseState {
    /// Not closing.
    Open,
    /// Closes once its output is sent.
    Flush,
    /// Returns its descriptor to the owner once its output is sent.
    Release,
    /// Closes as soon as its in-flight operations have completed.
    Now,
}

/// A socket. It stays boxed from its first submission to its last completion, because operations
/// point into it.
#[derive(Debug)]
pub(super) struct Socket {
    /// `None` only if creating the socket failed, in which case it is closing.
    pub(super) fd: Option<OwnedFd>,
    pub(super) role: Role,
    pub(super) close_state: CloseState,
    /// The error that is closing the socket, if any.
    pub(super) error: Option<io::Error>,
    pub(super) in_flight: OpSet,
    /// The operations with a cancellation in flight.
    pub(super) cancels: OpSet,
    /// The operations that need no further cancellation request.
    pub(super) cancelled: OpSet,
    /// Whether it is in the list of sockets that the next submit visits.
    pub(super) dirty: bool,
    pub(super) paused: bool,
    /// Added to the limit on unread input.
    pub(super) extra_input_bytes: u32,
    /// Whether the owner keeps it open after end of stream, to send more output.
    pub(super) held: bool,
    /// Whether the end of stream is reported as input.
    pub(super) reports_eof: bool,
    /// Whether the peer has sent end of stream or `close_notify`.
    pub(super) eof: bool,
    /// Owned by the kernel while a receive is in flight. Allocated by the first receive that does
    /// not use the shared buffers.
    pub(super) receive_buffer: BytesMut,
    /// The capacity of `receive_buffer`, if it overrides the default limit.
    pub(super) recv_bytes: Option<NonZeroU32>,
    /// Whether it receives into the shared buffers.
    pub(super) uses_pool: bool,
    /// Whether it is waiting for a shared buffer.
    pub(super) starved: bool,
    /// Whether the kernel had more data after the last receive.
    pub(super) has_more: bool,
    pub(super) input: BytesMut,
    /// The peak length of `input` since its buffer was last recycled.
    pub(super) input_peak: usize,
    /// The output buffer that the owner appends to.
    pub(super) filling: Vec<u8>,
    /// Owned by the kernel while a send is in flight.
    pub(super) sending: Vec<u8>,
    /// How much of `sending` is sent.
    pub(super) sent: usize,
    /// The TLS state, if any. `input` and `filling` always hold plaintext.
    pub(super) secure: Option<Box<Secure>>,
}

#[cfg(test)]
const _: () = assert!(size_of::<Socket>() <= 192, "every request loads these three cache lines");

impl Socket {
    pub(super) fn new(fd: Option<OwnedFd>, role: Role) -> Self {
        Self {
            fd,
            role,
            close_state: CloseState::Open,
            error: None,
            in_flight: OpSet::default(),
            cancels: OpSet::default(),
            cancelled: OpSet::default(),
            dirty: false,
            paused: false,
            extra_input_bytes: 0,
            held: false,
            reports_eof: false,
            eof: false,
            receive_buffer: BytesMut::new(),
            recv_bytes: None,
            uses_pool: false,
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

    /// The output bytes not yet handed to the kernel.
    pub(super) fn pending_output(&self) -> usize {
        self.sending.len() - self.sent + self.filling.len()
    }

    /// Whether there is something to send.
    pub(super) fn has_output(&self) -> bool {
        let closes = self.close_state == CloseState::Flush;
        let wants = |secure: &Secure| secure.wants_seal() || closes && !secure.is_finished();
        self.pending_output() > 0 || self.secure.as_deref().is_some_and(wants)
    }

    /// Moves `filling` to `sending`, encrypted if TLS is on. `sending` must be fully sent.
    pub(super) fn seal(&mut self) {
        let Some(secure) = &mut self.secure else {
            std::mem::swap(&mut self.sending, &mut self.filling);
            return self.filling.clear();
        };
        self.sending.clear();
        let mut sealed = secure.seal(&self.filling, &mut self.sending);
        self.filling.clear();
        if self.close_state == CloseState::Flush {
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
            && self.close_state == CloseState::Open
            && !self.paused
            && !self.eof
            && !self.starved
            && !self.in_flight.contains(Op::Receive)
            && self.input.len().saturating_sub(self.extra_input_bytes as usize) < input_bytes_max
    }

    /// Whether a send should be armed.
    pub(super) fn wants_send(&self) -> bool {
        matches!(self.role, Role::Stream)
            && self.close_state != CloseState::Now
            && !self.in_flight.contains(Op::Send)
            && self.has_output()
    }

    /// Whether the socket is closing and waits only for its in-flight operations.
    pub(super) fn is_drained(&self) -> bool {
        match self.close_state {
            CloseState::Open => false,
            CloseState::Now => true,
            CloseState::Flush | CloseState::Release => !self.is_connecting() && !self.has_output(),
        }
    }

    /// Whether no operation or cancellation is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.cancels.is_empty()
    }

    /// After end of stream, starts a flushing close unless the socket is held or paused.
    pub(super) fn close_on_eof(&mut self) {
        if self.eof && !self.held && !self.paused && self.close_state == CloseState::Open {
            self.close_state = CloseState::Flush;
        }
    }

    /// Handles a TLS error: discards unencrypted output, sends the alert and then closes.
    pub(super) fn fail_tls(&mut self, error: TlsError) {
        if self.close_state != CloseState::Now {
            self.close_state = CloseState::Flush;
            self.error = Some(io::Error::new(io::ErrorKind::PermissionDenied, error));
            self.filling.clear();
        }
    }

    /// Closes the socket with `error`, unless it is already closing without a flush. A TLS error
    /// whose alert could not be sent remains the cause.
    pub(super) fn fail(&mut self, error: io::Error) {
        if self.close_state != CloseState::Now {
            self.close_state = CloseState::Now;
            self.error.get_or_insert(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_to_send_the_alert_does_not_hide_the_tls_error() {
        let mut socket = Socket::new(None, Role::Stream);
        socket.fail_tls(TlsError::Missing("key"));
        socket.fail(io::ErrorKind::BrokenPipe.into());
        assert_eq!(socket.close_state, CloseState::Now);
        assert_eq!(socket.error.unwrap().kind(), io::ErrorKind::PermissionDenied);
    }
}
