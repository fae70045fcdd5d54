//! The receiving end of a peer connection.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use raft_core::{GroupId, Message, NodeMessage};

use crate::beats;
use crate::bulk::Bulk;
use crate::codec;
use crate::error::FrameError;
use crate::flow::FlowInput;
use crate::frame::{self, FrameHeader, FrameKind};

/// The receiving end of a peer connection: decodes bytes into messages.
///
/// Buffers at most one incomplete frame, four that arrive in fragments, and any input not yet
/// consumed by [`Inbox::next`].
#[derive(Debug, Default)]
pub struct Inbox {
    /// Bytes not yet taken as frames.
    bytes: BytesMut,
    /// Whether `bytes` shares an input buffer's memory, which cannot be reused until released.
    shared: bool,
    /// The rest of the frame being decoded.
    body: Bytes,
    /// The records `body` must still hold.
    records: u32,
    /// Decoded bulk frames, in order.
    bulk: VecDeque<Bulk>,
    /// Decoded node frames, in order.
    nodes: VecDeque<NodeMessage>,
    flow: FlowInput,
    /// The first error, which is permanent.
    error: Option<FrameError>,
}

impl Inbox {
    /// Creates an empty inbox.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Copies in received bytes, which need not end at a frame boundary.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.error.is_none() {
            self.make_room(bytes.len());
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Drains `input` into the inbox. Copies only if earlier bytes are still buffered.
    pub fn feed_from(&mut self, input: &mut BytesMut) {
        if self.error.is_none() && self.bytes.is_empty() {
            self.bytes = input.split();
            self.shared = true;
        } else {
            self.feed(input);
            input.advance(input.len());
        }
    }

    /// Returns the next message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Any [`FrameError`]. Later calls return the same error; close the connection.
    #[expect(clippy::should_implement_trait, reason = "more messages may come after a None")]
    pub fn next(&mut self) -> Result<Option<(GroupId, Message)>, FrameError> {
        let mut next = None;
        self.decode(1, |group, message| next = Some((group, message)))?;
        Ok(next)
    }

    /// Passes up to `max` messages to `receive`, and returns their number. It is less than `max`
    /// only if more bytes are needed.
    ///
    /// # Errors
    /// As [`Inbox::next`]. The messages before the error have been passed.
    #[inline]
    pub fn decode(
        &mut self,
        max: usize,
        receive: impl FnMut(GroupId, Message),
    ) -> Result<usize, FrameError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        self.try_decode(max, receive).inspect_err(|error| {
            self.error = Some(*error);
            self.bytes = BytesMut::new();
            self.body = Bytes::new();
        })
    }

    /// Returns the next bulk record decoded by [`Self::next`]. Drain these after reading messages.
    pub fn take_bulk(&mut self) -> Option<Bulk> {
        self.bulk.pop_front()
    }

    /// Returns the next node message decoded by [`Self::next`]. Drain these after reading messages.
    pub fn take_node_message(&mut self) -> Option<NodeMessage> {
        self.nodes.pop_front()
    }

    #[inline]
    pub(crate) fn flow(&mut self) -> &mut FlowInput {
        &mut self.flow
    }

    /// Returns the number of buffered bytes not yet decoded.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.body.len()
    }

    #[inline]
    fn try_decode(
        &mut self,
        max: usize,
        mut receive: impl FnMut(GroupId, Message),
    ) -> Result<usize, FrameError> {
        for count in 0..max {
            if self.records == 0 && (self.bytes() == 0 || !self.open_frame()?) {
                return Ok(count);
            }
            if self.body.is_empty() {
                return Err(FrameError::RecordCount);
            }
            let (group, message) = codec::decode(&mut self.body)?;
            receive(group, message);
            self.records -= 1;
            if self.records == 0 && self.body.is_empty() {
                // Release the frame's memory now, instead of when the next frame arrives.
                self.body = Bytes::new();
            }
        }
        Ok(max)
    }

    /// Takes frames until one holds messages. Returns false if more bytes are needed.
    #[inline(never)]
    fn open_frame(&mut self) -> Result<bool, FrameError> {
        while self.records == 0 {
            if !self.body.is_empty() {
                return Err(FrameError::RecordCount);
            }
            if self.bytes.is_empty() {
                return Ok(false);
            }
            let Some((mut header, body)) = frame::peek(&self.bytes)? else {
                return Ok(false);
            };
            let ends_shared_input = self.shared && self.bytes.len() == header.frame_bytes();
            self.shared &= !ends_shared_input;
            if (header.kind, header.records) == (FrameKind::Node, 1) {
                // The message keeps no part of its frame, so it is decoded in place.
                self.nodes.push_back(beats::decode(body)?);
                match ends_shared_input {
                    true => self.bytes = BytesMut::new(),
                    false => self.bytes.advance(header.frame_bytes()),
                }
                continue;
            }
            let mut body = frame::into_body(match ends_shared_input {
                true => std::mem::take(&mut self.bytes),
                false => self.bytes.split_to(header.frame_bytes()),
            });
            if FlowInput::accepts(&header, &body) {
                let Some(whole) = self.flow.receive(&body)? else { continue };
                (header, body) = whole;
            }
            match header.kind {
                FrameKind::Messages => (self.body, self.records) = (body, header.records),
                FrameKind::Bulk if header.records == 1 => {
                    self.bulk.push_back(Bulk::decode(body)?);
                }
                FrameKind::Node if header.records == 1 => {
                    self.nodes.push_back(beats::decode_node_message(body)?);
                }
                FrameKind::Bulk | FrameKind::Node => return Err(FrameError::RecordCount),
            }
        }
        Ok(true)
    }

    /// Reserves space for the rest of an incomplete frame, once its header is complete and valid.
    fn make_room(&mut self, bytes: usize) {
        if let Ok(Some(header)) = FrameHeader::read(&self.bytes) {
            let missing = header.frame_bytes().saturating_sub(self.bytes.len());
            self.bytes.reserve(missing.max(bytes));
        }
    }
}

#[cfg(test)]
mod tests;
