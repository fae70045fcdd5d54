//! The TCP sockets of tasks, on the shard's own ring.
//!
//! A task only uses the buffers of its *endpoint*. The event loop fills those from the events of
//! its [`Sockets`], and passes the changed ones on before it enters the kernel.

use std::collections::VecDeque;
use std::io::{self, Read as _};
use std::net::{self as std_net, Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::task::{Poll, Waker};
use std::time::Duration;

use net::{SocketId, Sockets};
use slab::Slab;
use socket2::SockRef;

use crate::api::id_map::IdMap;
use crate::io::runtime;

/// A stream stops receiving at this many unread bytes, and its writes wait at this many unsent.
const BUFFERED_BYTES_MAX: usize = 256 << 10;
/// An empty buffer is freed if it is larger.
const SPARE_BYTES_MAX: usize = 16 << 10;
/// A listener leaves new connections in the kernel's queue while this many wait for `accept`.
const ACCEPTED_MAX: usize = 8;
/// A dropped stream discards its output once the peer has taken none for this long.
const LINGER: Duration = Duration::from_secs(60);

/// The state of one listener or stream.
#[derive(Default)]
struct Endpoint {
    /// `None` before the event loop has taken the listener, and after the socket has closed.
    id: Option<SocketId>,
    new_listener: Option<std_net::TcpListener>,
    /// The endpoints of a listener's new connections.
    accepted: VecDeque<(usize, SocketAddr)>,
    input: VecDeque<u8>,
    is_paused: bool,
    is_input_closed: bool,
    output: Vec<u8>,
    /// The output that the event loop has taken, and not sent yet.
    unsent_bytes: usize,
    output_state: OutputState,
    /// Why the socket has closed, unless it was in order.
    error: Option<io::ErrorKind>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    is_changed: bool,
    is_dropped: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OutputState {
    #[default]
    Open,
    /// The end of stream follows the output.
    Closing,
    Closed,
}

/// The endpoints of a shard, by slot.
#[derive(Default)]
pub(in crate::host) struct Endpoints {
    all: Slab<Endpoint>,
    slots: IdMap<SocketId, usize>,
    changed: Vec<usize>,
    woken: Vec<Waker>,
}

/// The side of the tasks.
impl Endpoints {
    pub(super) fn listen(&mut self, listener: std_net::TcpListener) -> usize {
        let slot =
            self.all.insert(Endpoint { new_listener: Some(listener), ..Endpoint::default() });
        self.note_change(slot);
        slot
    }

    pub(super) fn accept(
        &mut self,
        slot: usize,
        waker: &Waker,
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let endpoint = &mut self.all[slot];
        match endpoint.accepted.pop_front() {
            Some(accepted) => {
                self.resume_if_drained(slot);
                Poll::Ready(Ok(accepted))
            }
            None if endpoint.is_input_closed => Poll::Ready(Err(endpoint.closed_error())),
            None => wait(&mut endpoint.reader, waker),
        }
    }

    pub(super) fn read(
        &mut self,
        slot: usize,
        buffer: &mut [u8],
        waker: &Waker,
    ) -> Poll<io::Result<usize>> {
        let endpoint = &mut self.all[slot];
        if endpoint.input.is_empty() && !buffer.is_empty() {
            return match endpoint.error {
                Some(kind) => Poll::Ready(Err(kind.into())),
                None if endpoint.is_input_closed => Poll::Ready(Ok(0)),
                None => wait(&mut endpoint.reader, waker),
            };
        }
        let count = endpoint.input.read(buffer);
        if endpoint.input.is_empty() {
            // This also moves its start back, so that the next input is contiguous.
            endpoint.input.clear();
            endpoint.input.shrink_to(SPARE_BYTES_MAX);
        }
        self.resume_if_drained(slot);
        Poll::Ready(count)
    }

    pub(super) fn write(
        &mut self,
        slot: usize,
        bytes: &[u8],
        waker: &Waker,
    ) -> Poll<io::Result<usize>> {
        let endpoint = &mut self.all[slot];
        if endpoint.output_state != OutputState::Open {
            return Poll::Ready(Err(endpoint.closed_error()));
        }
        if endpoint.output.len() + endpoint.unsent_bytes >= BUFFERED_BYTES_MAX {
            return wait(&mut endpoint.writer, waker);
        }
        let count = bytes.len().min(BUFFERED_BYTES_MAX);
        endpoint.output.extend_from_slice(&bytes[..count]);
        self.note_change(slot);
        Poll::Ready(Ok(count))
    }

    /// Ends the output once it has been sent.
    pub(super) fn close(&mut self, slot: usize, waker: &Waker) -> Poll<io::Result<()>> {
        let endpoint = &mut self.all[slot];
        if endpoint.output_state == OutputState::Closed {
            return Poll::Ready(endpoint.error.map_or(Ok(()), |kind| Err(kind.into())));
        }
        endpoint.output_state = OutputState::Closing;
        self.note_change(slot);
        wait(&mut self.all[slot].writer, waker)
    }

    /// Closes the socket once its output has been sent.
    pub(super) fn release(&mut self, slot: usize) {
        self.all[slot].is_dropped = true;
        self.note_change(slot);
        for (connection, _) in std::mem::take(&mut self.all[slot].accepted) {
            self.release(connection);
        }
    }

    fn resume_if_drained(&mut self, slot: usize) {
        if self.all[slot].is_paused && !self.all[slot].is_full() {
            self.note_change(slot);
        }
    }

    fn note_change(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.all[slot].is_changed, true) {
            self.changed.push(slot);
            // A task of glommio's own runs while the loop is paused.
            runtime::resume_loop();
        }
    }
}

/// The side of the event loop. After each call, it must call the [wakers](Self::take_woken).
impl Endpoints {
    pub(in crate::host) fn owns(&self, id: SocketId) -> bool {
        !self.slots.is_empty() && self.slots.contains_key(&id)
    }

    pub(in crate::host) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(in crate::host) fn take_woken(&mut self) -> Option<Waker> {
        self.woken.pop()
    }

    pub(in crate::host) fn accepted(
        &mut self,
        listener: SocketId,
        (fd, peer): (OwnedFd, SocketAddr),
        sockets: &mut Sockets,
    ) {
        let listener_slot = self.slots[&listener];
        if self.all[listener_slot].is_dropped {
            return;
        }
        let id = sockets.adopt(fd);
        sockets.share(id);
        sockets.allow_half_close(id);
        let slot = self.all.insert(Endpoint { id: Some(id), ..Endpoint::default() });
        self.slots.insert(id, slot);
        let endpoint = &mut self.all[listener_slot];
        endpoint.accepted.push_back((slot, peer));
        endpoint.pause_if_full(listener, sockets);
        self.woken.extend(endpoint.reader.take());
    }

    pub(in crate::host) fn received(&mut self, id: SocketId, sockets: &mut Sockets) {
        let endpoint = &mut self.all[self.slots[&id]];
        if let Some(input) = sockets.input(id) {
            endpoint.input.extend(&input[..]);
            input.clear();
        }
        endpoint.is_input_closed |= sockets.is_input_closed(id);
        endpoint.pause_if_full(id, sockets);
        self.woken.extend(endpoint.reader.take());
    }

    pub(in crate::host) fn sent(&mut self, id: SocketId, sockets: &mut Sockets) {
        let endpoint = &mut self.all[self.slots[&id]];
        endpoint.flush(id, sockets);
        self.woken.extend(endpoint.writer.take());
    }

    pub(in crate::host) fn closed(&mut self, id: SocketId, error: Option<&io::Error>) {
        let Some(slot) = self.slots.remove(&id) else { return };
        let endpoint = &mut self.all[slot];
        (endpoint.id, endpoint.error) = (None, error.map(io::Error::kind));
        (endpoint.is_input_closed, endpoint.output_state) = (true, OutputState::Closed);
        self.woken.extend([endpoint.reader.take(), endpoint.writer.take()].into_iter().flatten());
        if endpoint.is_dropped && !endpoint.is_changed {
            self.all.remove(slot);
        }
    }

    /// Passes the tasks' changes on to the sockets.
    pub(in crate::host) fn flush(&mut self, sockets: &mut Sockets) {
        for slot in self.changed.drain(..) {
            let endpoint = &mut self.all[slot];
            endpoint.is_changed = false;
            if let Some(listener) = endpoint.new_listener.take() {
                self.slots.insert(*endpoint.id.insert(sockets.listen_pausable(listener)), slot);
            }
            match endpoint.id {
                Some(id) => endpoint.flush(id, sockets),
                None if endpoint.is_dropped => {
                    self.all.remove(slot);
                    continue;
                }
                None => {}
            }
            if endpoint.output_state == OutputState::Closed {
                self.woken.extend(endpoint.writer.take());
            }
        }
    }
}

impl Endpoint {
    /// Whether its task must take connections or input before the socket gets more.
    fn is_full(&self) -> bool {
        self.accepted.len() >= ACCEPTED_MAX || self.input.len() >= BUFFERED_BYTES_MAX
    }

    fn pause_if_full(&mut self, id: SocketId, sockets: &mut Sockets) {
        if self.is_full() {
            self.is_paused = true;
            sockets.pause(id, true);
        }
    }

    fn flush(&mut self, id: SocketId, sockets: &mut Sockets) {
        if !self.output.is_empty() {
            sockets.output(id).into_iter().for_each(|output| output.append(&mut self.output));
            self.output.clear();
            self.output.shrink_to(SPARE_BYTES_MAX);
        }
        self.unsent_bytes = sockets.pending_output(id);
        if self.is_paused && !self.is_full() {
            self.is_paused = false;
            sockets.pause(id, false);
        }
        // Both calls fail only if the connection has ended, which an event reports.
        if self.is_dropped {
            if let Some(fd) = sockets.fd(id).filter(|_| self.unsent_bytes > 0) {
                let _ = SockRef::from(&fd).set_tcp_user_timeout(Some(LINGER));
            }
            sockets.hold(id, false);
            sockets.close(id, true);
        } else if self.output_state == OutputState::Closing && self.unsent_bytes == 0 {
            self.output_state = OutputState::Closed;
            if let Some(fd) = sockets.fd(id) {
                let _ = SockRef::from(&fd).shutdown(Shutdown::Write);
            }
        }
    }

    fn closed_error(&self) -> io::Error {
        self.error.unwrap_or(io::ErrorKind::BrokenPipe).into()
    }
}

fn wait<T>(place: &mut Option<Waker>, waker: &Waker) -> Poll<T> {
    match place {
        Some(known) => known.clone_from(waker),
        None => *place = Some(waker.clone()),
    }
    Poll::Pending
}
