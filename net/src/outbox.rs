//! Batches a loop iteration's messages for one peer into frames.

use raft_core::{GroupId, Message};

use crate::codec;
use crate::frame::{self, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameKind};

/// The limits of an [`Outbox`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxLimits {
    /// Beyond this many unsealed bytes messages are dropped.
    pub bytes_max: usize,
    /// Extra bytes beyond `bytes_max` for votes, heartbeats, their replies and TimeoutNow, so that
    /// slow replication does not cause an election.
    pub reserve_bytes: usize,
}

impl Default for OutboxLimits {
    fn default() -> Self {
        Self { bytes_max: 5 << 20, reserve_bytes: 1 << 20 }
    }
}

/// The sending end of a peer connection: a bounded buffer of encoded messages.
///
/// Dropping messages is safe because Raft retries. The limit covers only this buffer, so call
/// [`Outbox::seal_into`] only while the socket has little pending output.
#[derive(Debug)]
pub struct Outbox {
    limits: OutboxLimits,
    /// Complete frames, then the open one: space for its header and its records so far.
    bytes: Vec<u8>,
    /// The offset of the open frame in `bytes`.
    frame_start: usize,
    /// The number of records in the open frame.
    frame_records: u32,
    /// A frame that has reached this size takes no more records.
    frame_target: usize,
    /// Up to this length of `bytes`, a record needs neither a new frame nor another check.
    unchecked_end: usize,
}

impl Outbox {
    /// Creates an empty outbox.
    #[must_use]
    pub fn new(limits: OutboxLimits) -> Self {
        Self {
            limits,
            bytes: Vec::new(),
            frame_start: 0,
            frame_records: 0,
            frame_target: FRAME_BYTES_MAX,
            unchecked_end: limits.bytes_max.min(FRAME_BYTES_MAX),
        }
    }

    /// Ends each frame with the message that brings it to `bytes`.
    pub(crate) fn set_frame_target(&mut self, bytes: usize) {
        self.frame_target = bytes.min(FRAME_BYTES_MAX);
        self.update_unchecked_end();
    }

    fn update_unchecked_end(&mut self) {
        self.unchecked_end = self.limits.bytes_max.min(self.frame_start + self.frame_target);
    }

    /// Queues a message. Returns false if it was dropped.
    ///
    /// An empty outbox accepts a message above its limit, to guarantee progress. A message that
    /// exceeds a frame or is not [encodable](codec::is_encodable) is always dropped.
    #[inline(always)]
    pub fn push(&mut self, group: GroupId, message: &Message) -> bool {
        let is_pushed = codec::encode_common(
            group,
            message,
            #[inline(always)]
            |fixed, data| {
                let after = self.bytes.len() + FRAME_HEADER_BYTES + fixed.len() + data.len();
                let fits = after <= self.unchecked_end;
                if fits {
                    self.begin_record();
                    self.bytes.extend_from_slice(fixed);
                    self.bytes.extend_from_slice(data);
                }
                fits
            },
        );
        is_pushed == Some(true) || self.push_any(group, message)
    }

    #[inline(always)]
    fn begin_record(&mut self) {
        if self.frame_records == 0 {
            self.bytes.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
        }
        self.frame_records += 1;
    }

    #[inline(never)]
    fn push_any(&mut self, group: GroupId, message: &Message) -> bool {
        let record_bytes = codec::encoded_bytes(message);
        let fits_frame = record_bytes <= FRAME_BYTES_MAX - FRAME_HEADER_BYTES;
        let limit = if is_urgent(message) {
            self.limits.bytes_max + self.limits.reserve_bytes
        } else {
            self.limits.bytes_max
        };
        let after = self.bytes.len() + FRAME_HEADER_BYTES + record_bytes;
        let full = after > limit && !self.is_empty();
        if !fits_frame || full || !codec::is_encodable(message) {
            return false;
        }
        let frame_bytes = self.bytes.len() - self.frame_start;
        if frame_bytes >= self.frame_target || frame_bytes + record_bytes > FRAME_BYTES_MAX {
            self.seal_frame();
            self.update_unchecked_end();
        }
        self.begin_record();
        codec::encode_sized(group, message, record_bytes, &mut self.bytes);
        true
    }

    /// Appends all queued messages to `out` as complete frames, which empties the outbox. Returns
    /// the number of bytes appended.
    ///
    /// If `out` is empty, the buffers are swapped instead of copied.
    pub fn seal_into(&mut self, out: &mut Vec<u8>) -> usize {
        self.seal_frame();
        let bytes = self.bytes.len();
        if out.is_empty() {
            std::mem::swap(out, &mut self.bytes);
        } else {
            out.extend_from_slice(&self.bytes);
        }
        self.clear();
        bytes
    }

    /// Returns whether no messages are queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Discards queued messages, as after a disconnect.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.frame_start = 0;
        self.frame_records = 0;
        self.update_unchecked_end();
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }

    fn seal_frame(&mut self) {
        if self.frame_records > 0 {
            let frame = &mut self.bytes[self.frame_start..];
            frame::seal(frame, FrameKind::Messages, self.frame_records);
            self.frame_start = self.bytes.len();
            self.frame_records = 0;
        }
    }
}

/// Whether leadership depends on the message.
const fn is_urgent(message: &Message) -> bool {
    !matches!(
        message,
        Message::AppendEntries(_) | Message::AppendEntriesReply(_) | Message::InstallSnapshot(_)
    )
}

#[cfg(test)]
mod tests;
