//! Access to an open socket with a single lookup.

use bytes::BytesMut;

use super::socket::{CloseState, Socket};
use super::{SocketId, Sockets};

/// A borrowed socket that is not closing. The next [`Sockets::submit`] acts on its changes.
#[derive(Debug)]
pub struct OpenSocket<'a>(&'a mut Socket);

impl Sockets {
    /// Borrows a socket. Returns `None` if it no longer exists, is closing or is being released.
    #[inline(always)]
    pub fn get_open(&mut self, id: SocketId) -> Option<OpenSocket<'_>> {
        let slot = self.slots.get_mut(id.slot()).filter(|it| it.generation == id.generation())?;
        let socket = slot.socket.as_deref_mut()?;
        if !std::mem::replace(&mut socket.dirty, true) {
            self.dirty.push_back(id.slot() as u32);
        }
        if socket.close_state != CloseState::Open {
            return None;
        }
        if socket.filling.capacity() == 0 {
            socket.filling = self.buffers.output();
        }
        Some(OpenSocket(socket))
    }

    /// Returns the output buffer. The next [`Self::submit`] sends the bytes appended to it. Returns
    /// `None` if the socket no longer exists, is closing or is being released.
    #[inline]
    pub fn output(&mut self, id: SocketId) -> Option<&mut Vec<u8>> {
        let OpenSocket(socket) = self.get_open(id)?;
        Some(&mut socket.filling)
    }
}

impl OpenSocket<'_> {
    /// Returns [`Sockets::input`] and [`Sockets::output`] together.
    pub fn buffers(&mut self) -> (&mut BytesMut, &mut Vec<u8>) {
        (&mut self.0.input, &mut self.0.filling)
    }

    /// See [`Sockets::pending_output`].
    #[must_use]
    pub fn pending_output(&self) -> usize {
        self.0.pending_output()
    }

    /// See [`Sockets::has_more`].
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.0.has_more
    }

    /// See [`Sockets::is_input_closed`].
    #[must_use]
    pub fn is_input_closed(&self) -> bool {
        self.0.eof
    }

    /// See [`Sockets::pause`].
    pub fn pause(&mut self, paused: bool) {
        self.0.paused = paused;
    }

    /// See [`Sockets::hold`].
    pub fn hold(&mut self, held: bool) {
        self.0.held = held;
    }
}
