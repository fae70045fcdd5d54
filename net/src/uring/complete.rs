//! Turns completion queue entries into events.

use std::io;
use std::net::Shutdown;
use std::os::fd::{FromRawFd, OwnedFd};

use io_uring::cqueue;
use socket2::SockRef;

use super::buffers::Buffers;
use super::op::{Op, UserData};
use super::socket::{CloseState, Role, Socket};
use super::{SocketEvent, SocketId, Sockets};

impl Sockets {
    /// Processes one completion with this set's tag and appends the resulting events to `events`.
    /// Ignores completions for sockets that no longer exist.
    ///
    /// Pass each completion of the ring given to [`Self::submit`] exactly once and unmodified: its
    /// values determine which buffer bytes are valid and which descriptors are new.
    pub fn complete(
        &mut self,
        user_data: u64,
        result: i32,
        flags: u32,
        events: &mut Vec<SocketEvent>,
    ) {
        let Some(data) = UserData::unpack(user_data).filter(|data| data.tag == self.tag) else {
            return;
        };
        let Some(id) = self.find_socket(data) else {
            return;
        };
        let Some(socket) = self.slots[id.slot()].socket.as_deref_mut() else {
            return;
        };
        if data.cancel {
            self.in_flight -= 1;
            socket.cancels.remove(data.op);
            if result < 0 {
                // The cancellation came too late or too early. Retry if the operation is in flight.
                socket.cancelled.remove(data.op);
            }
        } else {
            if !cqueue::more(flags) {
                self.in_flight -= 1;
                socket.in_flight.remove(data.op);
                socket.cancelled.remove(data.op);
            }
            match data.op {
                Op::Accept => self.accept_stalls += u64::from(accepted(socket, id, result, events)),
                Op::Connect => connected(socket, id, result, events),
                Op::Receive => {
                    let (had_more, events_before) = (socket.has_more, events.len());
                    socket.has_more = cqueue::sock_nonempty(flags);
                    let shared = cqueue::buffer_select(flags);
                    if let Some(buffer) = shared {
                        let bytes = self.pool.filled(buffer, usize::try_from(result).unwrap_or(0));
                        received(socket, id, result, bytes, &mut self.buffers, events);
                    } else {
                        received_in_own_buffer(socket, id, result, &mut self.buffers, events);
                    }
                    socket.has_more &= !socket.eof;
                    let is_last = had_more && !socket.has_more || socket.eof && socket.reports_eof;
                    let found_nothing = is_last && events.len() == events_before;
                    if found_nothing && socket.uses_pool && socket.close_state == CloseState::Open {
                        events.push(SocketEvent::Received { id });
                    }
                    if let Some(buffer) = shared {
                        self.pool.provide(buffer);
                    }
                    if socket.starved {
                        self.starved.push_back(id);
                    }
                }
                Op::Send => {
                    sent(socket, id, result, &mut self.buffers, events);
                    if socket.close_state == CloseState::Open && !socket.has_output() {
                        return;
                    }
                }
                Op::Backoff => {
                    if let Role::Listener { stalled, .. } = &mut socket.role {
                        *stalled = false;
                    }
                }
                Op::Nop => {}
            }
        }
        // End of stream is handled at the next submit: with TLS it may arrive together with the
        // last bytes, which the owner may still have to reply to.
        if socket.is_drained() && socket.is_idle() {
            self.finish(id, events);
        } else {
            self.mark_dirty(id);
        }
    }

    /// Returns the socket of a completion, if its generation matches and the operation is in
    /// flight.
    fn find_socket(&self, data: UserData) -> Option<SocketId> {
        let entry = self.slots.get(data.slot as usize)?;
        let socket = entry.socket.as_ref()?;
        let waiting = if data.cancel { socket.cancels } else { socket.in_flight };
        (entry.generation as u16 == data.generation && waiting.contains(data.op))
            .then(|| SocketId::new(entry.generation, data.slot))
    }

    /// Removes the socket from the slab and reports it as closed or released.
    fn finish(&mut self, id: SocketId, events: &mut Vec<SocketEvent>) {
        let Some(socket) = self.remove(id) else {
            return;
        };
        let Socket { fd, close_state, error, input, input_peak, filling, sending, secure, .. } =
            *socket;
        self.buffers.recycle_output(filling);
        self.buffers.recycle_output(sending);
        match fd {
            Some(fd) if close_state == CloseState::Release => {
                events.push(SocketEvent::Released { id, fd, input, secure });
            }
            fd => {
                if input_peak > 0 {
                    self.buffers.recycle_input(input, input_peak);
                }
                // An io_uring worker thread that handled a send may hold the socket until the ring
                // is next entered. Shut it down so that the peer sees the close now.
                if let Some(fd) = fd {
                    let _ = SockRef::from(&fd).shutdown(Shutdown::Write);
                }
                events.push(SocketEvent::Closed { id, error });
            }
        }
    }
}

/// Takes ownership of the descriptor in an accept completion.
fn take_fd(fd: i32) -> OwnedFd {
    // SAFETY: The kernel has just installed this descriptor for an accept of this process, and
    // reports it only in this completion, so it has no other owner.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

fn os_error(result: i32) -> io::Error {
    io::Error::from_raw_os_error(-result)
}

/// Handles an accept completion. Returns whether the listener must back off.
fn accepted(socket: &mut Socket, id: SocketId, result: i32, events: &mut Vec<SocketEvent>) -> bool {
    if result >= 0 {
        let fd = take_fd(result);
        let peer = SockRef::from(&fd).peer_addr().ok().and_then(|addr| addr.as_socket());
        // Without a peer address, the connection is already closed.
        if let (Some(peer), CloseState::Open) = (peer, socket.close_state) {
            events.push(SocketEvent::Accepted { listener: id, fd, peer });
        }
        return false;
    }
    // These errors affect only one attempt. Any other would recur immediately.
    let is_transient = matches!(-result, libc::ECONNABORTED | libc::EINTR | libc::EPROTO);
    match &mut socket.role {
        Role::Listener { stalled, .. }
            if !is_transient && socket.close_state == CloseState::Open =>
        {
            *stalled = true;
            true
        }
        _ => false,
    }
}

fn connected(socket: &mut Socket, id: SocketId, result: i32, events: &mut Vec<SocketEvent>) {
    if result < 0 {
        socket.fail(os_error(result));
        return;
    }
    socket.role = Role::Stream;
    if socket.close_state == CloseState::Open {
        events.push(SocketEvent::Connected { id });
    }
}

/// A buffer that is a quarter full becomes the input, which saves a copy. Less would pin too much.
fn received_in_own_buffer(
    socket: &mut Socket,
    id: SocketId,
    result: i32,
    buffers: &mut Buffers,
    events: &mut Vec<SocketEvent>,
) {
    let mut buffer = std::mem::take(&mut socket.receive_buffer);
    let length = usize::try_from(result).ok().filter(|it| *it <= buffer.capacity()).unwrap_or(0);
    // SAFETY: The completed receive has initialised this many bytes at the start of the buffer.
    unsafe { buffer.set_len(length) };
    let is_plain = socket.secure.is_none() && socket.close_state == CloseState::Open;
    if length > buffer.capacity() / 4 && is_plain && socket.input.is_empty() {
        if socket.input_peak == 0 {
            // It will join the spare buffers, so it must displace one.
            drop(buffers.input(0));
        }
        (socket.input_peak, socket.input) = (socket.input_peak.max(length), buffer);
        return events.push(SocketEvent::Received { id });
    }
    received(socket, id, result, &buffer, buffers, events);
    socket.receive_buffer = buffer;
}

#[inline(always)]
fn received(
    socket: &mut Socket,
    id: SocketId,
    result: i32,
    bytes: &[u8],
    buffers: &mut Buffers,
    events: &mut Vec<SocketEvent>,
) {
    match result {
        0 => socket.eof = true,
        1.. => {
            if matches!(socket.close_state, CloseState::Flush | CloseState::Now) {
                return;
            }
            if socket.input.is_empty() && socket.input_peak == 0 {
                socket.input = buffers.input(bytes.len());
            }
            let before = socket.input.len();
            socket.secure.take_if(|secure| secure.falls_back_on(bytes));
            match &mut socket.secure {
                None => socket.input.extend_from_slice(bytes),
                Some(secure) => {
                    let opened = secure.open(bytes, &mut socket.input);
                    socket.eof |= secure.has_ended();
                    if let Err(error) = opened {
                        socket.fail_tls(error);
                    }
                }
            }
            if socket.input.len() == before {
                return;
            }
            socket.input_peak = socket.input_peak.max(socket.input.len());
            if socket.close_state == CloseState::Open {
                events.push(SocketEvent::Received { id });
            }
        }
        _ => match -result {
            libc::EINTR | libc::EAGAIN => {}
            libc::ENOBUFS if socket.uses_pool => {
                socket.starved = true;
                socket.has_more = true;
            }
            libc::ECANCELED if socket.close_state != CloseState::Open => {}
            _ => socket.fail(os_error(result)),
        },
    }
}

#[inline(always)]
fn sent(
    socket: &mut Socket,
    id: SocketId,
    result: i32,
    buffers: &mut Buffers,
    events: &mut Vec<SocketEvent>,
) {
    match result {
        0 => socket.fail(io::ErrorKind::WriteZero.into()),
        1.. => {
            socket.sent += result as usize;
            if socket.sent == socket.sending.len() {
                buffers.recycle_output(std::mem::take(&mut socket.sending));
                socket.sent = 0;
            }
            if socket.pending_output() == 0 && socket.close_state == CloseState::Open {
                events.push(SocketEvent::Sent { id });
            }
        }
        _ => match -result {
            libc::EINTR | libc::EAGAIN => {}
            _ => socket.fail(os_error(result)),
        },
    }
}
