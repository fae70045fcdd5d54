//! Builds the submission queue entries for the pending work of sockets.

use std::ptr;

use bytes::BytesMut;
use io_uring::types::Fd;
use io_uring::{SubmissionQueue, opcode, squeue};

use super::op::{Op, OpSet, UserData};
use super::socket::{CloseState, Role, Socket};
use super::{SocketLimits, Sockets};

/// The maximum bytes per send. The rest goes in the next one.
const SEND_BYTES_MAX: usize = 1 << 30;

/// The kernel's `IORING_RECVSEND_POLL_FIRST`: poll before the first attempt to receive.
const POLL_FIRST: u16 = 1;

/// The submission queue has no room.
struct Full;

/// The submission queue, with the `user_data` fields of one socket.
struct Queue<'a, 'q> {
    sq: &'a mut SubmissionQueue<'q>,
    tag: u8,
    generation: u16,
    slot: u32,
    pushed: usize,
}

impl Queue<'_, '_> {
    fn user_data(&self, op: Op, cancel: bool) -> u64 {
        let (tag, generation, slot) = (self.tag, self.generation, self.slot);
        UserData { tag, op, cancel, generation, slot }.pack()
    }

    fn push(&mut self, entry: squeue::Entry, op: Op, cancel: bool) -> Result<(), Full> {
        let entry = entry.user_data(self.user_data(op, cancel));
        // SAFETY: The entry points only into a boxed `Socket` or a buffer that it owns. The caller
        // marks the operation in flight once this returns. Until it completes, the socket is
        // neither moved nor freed, and that memory is not touched; see `Drop for Sockets`.
        unsafe { self.sq.push(&entry) }.map_err(|_| Full)?;
        self.pushed += 1;
        Ok(())
    }

    /// Pushes `op` and marks it in flight, unless it already is.
    fn start(
        &mut self,
        in_flight: &mut OpSet,
        op: Op,
        entry: impl FnOnce() -> squeue::Entry,
    ) -> Result<(), Full> {
        if !in_flight.contains(op) {
            self.push(entry(), op, false)?;
            in_flight.insert(op);
        }
        Ok(())
    }
}

impl Sockets {
    /// Pushes pending accepts, connects, receives, sends and cancellations onto `sq`, and returns
    /// their number. If the queue fills up, enter the ring and call again.
    pub fn submit(&mut self, sq: &mut SubmissionQueue<'_>) -> usize {
        let before = self.in_flight;
        // Starved sockets go first, for fairness. All shared buffers have been returned by now.
        for _ in 0..self.pool.count().min(self.starved.len()) {
            let Some(id) = self.starved.pop_front() else { break };
            if let Some(socket) = self.get_mut(id) {
                socket.starved = false;
                // Keep it dirty until it is armed: the queue may be full.
                self.mark_dirty(id);
                if self.arm(id.slot() as u32, sq).is_err() {
                    break;
                }
            }
        }
        while let Some(&slot) = self.dirty.front() {
            if self.arm(slot, sq).is_err() {
                break;
            }
            if let Some(socket) = &mut self.slots[slot as usize].socket {
                socket.dirty = false;
                if socket.input.is_empty() && socket.input_peak > 0 {
                    let input = std::mem::take(&mut socket.input);
                    self.buffers.recycle_input(input, std::mem::take(&mut socket.input_peak));
                }
                if socket.filling.is_empty() && socket.filling.capacity() > 0 {
                    self.buffers.recycle_output(std::mem::take(&mut socket.filling));
                }
            }
            self.dirty.pop_front();
        }
        self.in_flight - before
    }

    /// Pushes the pending operations of the socket in this slot, if any.
    #[inline(always)]
    fn arm(&mut self, slot: u32, sq: &mut SubmissionQueue<'_>) -> Result<(), Full> {
        let Some(entry) = self.slots.get_mut(slot as usize) else { return Ok(()) };
        let Some(socket) = &mut entry.socket else { return Ok(()) };
        let generation = entry.generation as u16;
        let mut queue = Queue { sq, tag: self.tag, generation, slot, pushed: 0 };
        let outcome = arm(socket, &self.limits, &mut queue);
        self.in_flight += queue.pushed;
        outcome
    }
}

/// Builds the accept of a listener. A multishot accept takes the whole backlog before the caller
/// can refuse anyone, which under a low limit would leave no descriptor for the WAL.
fn accept(fd: Fd, is_pausable: bool) -> squeue::Entry {
    const MULTISHOT_FILES_MIN: libc::rlim_t = 16_384;
    let mut files = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a live value of the type that the call fills.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut files) };
    if files.rlim_cur >= MULTISHOT_FILES_MIN && !is_pausable {
        return opcode::AcceptMulti::new(fd).flags(libc::SOCK_CLOEXEC).build();
    }
    opcode::Accept::new(fd, ptr::null_mut(), ptr::null_mut()).flags(libc::SOCK_CLOEXEC).build()
}

/// Pushes the pending operations of `socket`. May be called again after [`Full`].
#[inline(always)]
fn arm(socket: &mut Socket, limits: &SocketLimits, q: &mut Queue<'_, '_>) -> Result<(), Full> {
    socket.close_on_eof();
    let fd = socket.raw_fd();
    if socket.close_state != CloseState::Now {
        let in_flight = &mut socket.in_flight;
        match &socket.role {
            Role::Listener { backoff, stalled: true, .. } => {
                q.start(in_flight, Op::Backoff, || opcode::Timeout::new(backoff).build())?;
            }
            Role::Listener { is_pausable: true, .. } if socket.paused => {}
            Role::Listener { is_pausable, .. } => {
                q.start(in_flight, Op::Accept, || accept(fd, *is_pausable))?;
            }
            Role::Connecting { addr } => {
                let connect = opcode::Connect::new(fd, addr.as_ptr().cast(), addr.len());
                q.start(in_flight, Op::Connect, || connect.build())?;
            }
            Role::Stream => {}
        }
    }
    if socket.wants_send() {
        arm_send(socket, fd, q)?;
    }
    if socket.wants_receive(limits.input_bytes_max) {
        arm_receive(socket, fd, limits.recv_bytes, q)?;
    }
    arm_close(socket, q)
}

#[inline(always)]
fn arm_send(socket: &mut Socket, fd: Fd, q: &mut Queue<'_, '_>) -> Result<(), Full> {
    if socket.sent == socket.sending.len() {
        socket.sent = 0;
        socket.seal();
        if socket.sending.is_empty() {
            // TLS buffers the plaintext until the handshake completes.
            return Ok(());
        }
    }
    let unsent = &socket.sending[socket.sent..];
    let bytes = unsent.len().min(SEND_BYTES_MAX) as u32;
    // No MSG_WAITALL: it would occupy a kernel worker thread for each slow reader. The rest of a
    // short send goes with the next submit.
    let send = opcode::Send::new(fd, unsent.as_ptr(), bytes).flags(libc::MSG_NOSIGNAL);
    q.start(&mut socket.in_flight, Op::Send, || send.build())
}

#[inline(always)]
fn arm_receive(
    socket: &mut Socket,
    fd: Fd,
    recv_bytes: usize,
    q: &mut Queue<'_, '_>,
) -> Result<(), Full> {
    // Usually no data has arrived yet. Polling first saves the kernel a failed attempt, and the
    // shared buffer for it.
    let poll_first = if socket.has_more { 0 } else { POLL_FIRST };
    let entry = if socket.uses_pool {
        let receive = opcode::Recv::new(fd, ptr::null_mut(), recv_bytes as u32);
        // After `has_more`, the owner expects an event even if there is no data, so do not wait.
        let msg_flags = if socket.has_more { libc::MSG_DONTWAIT } else { 0 };
        let receive = receive.buf_group(u16::from(q.tag)).ioprio(poll_first).flags(msg_flags);
        receive.build().flags(squeue::Flags::BUFFER_SELECT)
    } else {
        let recv_bytes = socket.recv_bytes.map_or(recv_bytes, |bytes| bytes.get() as usize);
        // No receive is in flight, so the kernel does not hold the old buffer.
        if socket.receive_buffer.capacity() != recv_bytes {
            socket.receive_buffer = BytesMut::with_capacity(recv_bytes);
        }
        socket.receive_buffer.clear();
        let buffer = &mut socket.receive_buffer.spare_capacity_mut()[..recv_bytes];
        opcode::Recv::new(fd, buffer.as_mut_ptr().cast(), buffer.len() as u32)
            .ioprio(poll_first)
            .build()
    };
    q.start(&mut socket.in_flight, Op::Receive, || entry)
}

/// Cancels the operations that delay a close or release. If none is in flight, submits a no-op to
/// get a completion.
#[inline(always)]
fn arm_close(socket: &mut Socket, q: &mut Queue<'_, '_>) -> Result<(), Full> {
    if socket.close_state == CloseState::Open {
        return Ok(());
    }
    let drained = socket.is_drained();
    for op in Op::ALL {
        let unneeded = drained || (op == Op::Receive && socket.close_state == CloseState::Release);
        let cancellable = socket.in_flight.contains(op) && !socket.cancelled.contains(op);
        if unneeded && cancellable && op != Op::Nop {
            let cancel = opcode::AsyncCancel::new(q.user_data(op, false));
            q.push(cancel.build(), op, true)?;
            socket.cancelled.insert(op);
            socket.cancels.insert(op);
        }
    }
    if drained && socket.is_idle() {
        q.start(&mut socket.in_flight, Op::Nop, || opcode::Nop::new().build())?;
    }
    Ok(())
}
