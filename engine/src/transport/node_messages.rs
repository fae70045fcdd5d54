//! The byte stream that carries node messages to one peer. Performs no I/O.
//!
//! Each message is its length as four little-endian bytes, then its bytes. The stream is cut into
//! chunks, so that a large message does not delay Raft traffic. It restarts with each connection.
//!
//! The receiver must keep reading the connection for Raft, however slow its handler is. So the
//! stream has its own flow control: each chunk begins with four bytes of *credit*, the number of
//! bytes of the opposite stream that its sender has processed since its last chunk.

use bytes::{Buf, Bytes, BytesMut};

use crate::api::messenger::Messenger;

const HEADER_BYTES: usize = 4;
/// The most bytes that may be sent ahead of their credit.
const WINDOW_BYTES: usize = 1 << 20;
/// Less credit than this gets no chunk of its own.
const CREDIT_BYTES_MIN: usize = 32 << 10;

/// Both directions of the stream.
#[derive(Debug, Default)]
pub(crate) struct MessageStream {
    /// The rest of the message that the last chunk began.
    unsent: Bytes,
    /// Sent bytes that the peer has not credited.
    in_flight: usize,
    /// Received bytes that are not delivered, beginning with a header.
    received: BytesMut,
    /// How many bytes at the end of `received` have not been counted as credit.
    unprocessed: usize,
    /// The credit for the next chunk.
    credit: usize,
}

/// The peer has violated the protocol.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("node message of {0} bytes exceeds the size limit")]
    Oversized(usize),
    #[error("node messages violate flow control")]
    FlowControl,
}

impl MessageStream {
    /// Appends credit and messages from `next` to `chunk`, up to a length of `limit`, unless there
    /// is nothing to send. Returns whether more may be waiting.
    pub(crate) fn fill(
        &mut self,
        chunk: &mut Vec<u8>,
        limit: usize,
        mut next: impl FnMut() -> Option<Bytes>,
    ) -> bool {
        chunk.extend_from_slice(&(self.credit as u32).to_le_bytes());
        let start = chunk.len();
        let limit = limit.min(start + WINDOW_BYTES - self.in_flight);
        let mut has_more = true;
        while chunk.len() + HEADER_BYTES < limit {
            if self.unsent.is_empty() {
                self.unsent = Bytes::new();
                let Some(message) = next() else {
                    has_more = false;
                    break;
                };
                chunk.extend_from_slice(&(message.len() as u32).to_le_bytes());
                self.unsent = message;
            }
            let length = self.unsent.len().min(limit - chunk.len());
            chunk.extend_from_slice(&self.unsent[..length]);
            self.unsent.advance(length);
        }
        self.in_flight += chunk.len() - start;
        if chunk.len() == start && self.credit < CREDIT_BYTES_MIN {
            chunk.truncate(start - HEADER_BYTES);
        } else {
            self.credit = 0;
        }
        has_more
    }

    /// Takes a chunk's credit, and buffers its bytes for [`MessageStream::deliver`].
    pub(crate) fn receive(&mut self, chunk: &[u8]) -> Result<(), StreamError> {
        let (credit, bytes) = chunk.split_first_chunk().ok_or(StreamError::FlowControl)?;
        let credit = u32::from_le_bytes(*credit) as usize;
        if credit > self.in_flight || self.credit + self.unprocessed + bytes.len() > WINDOW_BYTES {
            return Err(StreamError::FlowControl);
        }
        self.in_flight -= credit;
        self.unprocessed += bytes.len();
        self.received.extend_from_slice(bytes);
        Ok(())
    }

    /// Passes complete messages to `handle` until it returns false. Returns whether more wait.
    pub(crate) fn deliver(
        &mut self,
        mut handle: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, StreamError> {
        while let Some(message) = self.first_message()? {
            let (length, continues) = (HEADER_BYTES + message.len(), handle(message));
            self.received.advance(length);
            if !continues {
                break;
            }
        }
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        // An incomplete message earns credit, because it may be longer than the window.
        let has_more = self.first_message()?.is_some();
        let unprocessed = if has_more { self.unprocessed.min(self.received.len()) } else { 0 };
        self.credit += std::mem::replace(&mut self.unprocessed, unprocessed) - unprocessed;
        Ok(has_more)
    }

    fn first_message(&self) -> Result<Option<&[u8]>, StreamError> {
        let Some((header, body)) = self.received.split_first_chunk() else { return Ok(None) };
        match u32::from_le_bytes(*header) as usize {
            length if length > Messenger::MESSAGE_BYTES_MAX => Err(StreamError::Oversized(length)),
            length => Ok(body.get(..length)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends messages to a receiver that handles one per `rounds_per_message`.
    fn transfer(lengths: &[usize], limit: usize, rounds_per_message: usize) {
        let messages = Vec::from_iter(lengths.iter().map(|len| vec![*len as u8; *len]));
        let (mut sender, mut receiver) = (MessageStream::default(), MessageStream::default());
        let (mut queue, mut received) = (messages.iter().cloned().map(Bytes::from), Vec::new());
        for round in 0..10_000 {
            let (mut chunk, mut credit) = (Vec::new(), Vec::new());
            sender.fill(&mut chunk, limit, || queue.next());
            receiver.fill(&mut credit, limit, || None);
            for (stream, chunk) in [(&mut receiver, chunk), (&mut sender, credit)] {
                assert!(chunk.len() <= limit);
                assert!(chunk.is_empty() || stream.receive(&chunk).is_ok());
            }
            assert!(receiver.received.len() <= WINDOW_BYTES + lengths.iter().max().unwrap());
            let handle = |message: &[u8]| {
                received.push(message.to_vec());
                false
            };
            assert!(round % rounds_per_message != 0 || receiver.deliver(handle).is_ok());
            if received.len() == messages.len() {
                break;
            }
        }
        assert!(received == messages && receiver.received.is_empty(), "chunks of {limit} bytes");
    }

    #[test]
    fn messages_survive_any_chunk_size() {
        for limit in 2 * HEADER_BYTES + 1..400 {
            transfer(&[0, 1, 300, 0, 17, 4, 0], limit, 1);
        }
    }

    #[test]
    fn a_slow_receiver_gets_everything_and_buffers_one_window() {
        transfer(&[100_001; 60], 128 << 10, 20);
        transfer(&[7, 3 * WINDOW_BYTES, 9, WINDOW_BYTES, 0], 128 << 10, 3);
    }

    #[test]
    fn a_peer_that_ignores_flow_control_is_refused() {
        for chunk in [&[0; 3][..], &[1, 0, 0, 0], &vec![0; HEADER_BYTES + WINDOW_BYTES + 1]] {
            assert_eq!(MessageStream::default().receive(chunk), Err(StreamError::FlowControl));
        }
    }

    #[test]
    fn arbitrary_bytes_are_delivered_buffered_or_refused() {
        let (mut state, mut refused) = (1u64, 0);
        for _ in 0..2000 {
            let mut next = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                if state >> 62 == 0 { (state >> 40) as u8 % 8 } else { 0 }
            };
            let bytes = Vec::from_iter((0..40).map(|_| next()));
            let (mut stream, mut consumed) = (MessageStream::default(), 0);
            let result = bytes.chunks(7).try_for_each(|chunk| {
                stream.receive(&[&[0; HEADER_BYTES], chunk].concat())?;
                let handle = |message: &[u8]| {
                    consumed += HEADER_BYTES + message.len();
                    true
                };
                stream.deliver(handle).map(drop)
            });
            match result {
                Ok(()) => assert_eq!(consumed + stream.received.len(), bytes.len()),
                Err(_) => refused += 1,
            }
        }
        assert!((1..2000).contains(&refused));
    }
}
