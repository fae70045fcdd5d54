//! The byte stream that carries node messages to one peer. Performs no I/O.
//!
//! Each message is its length as four little-endian bytes, then its bytes. The stream is cut into
//! chunks, so that a large message does not delay Raft traffic. It restarts with each connection.

use bytes::{Buf, Bytes};

use crate::api::messenger::Messenger;

const HEADER_BYTES: usize = 4;

/// Both directions of the stream.
#[derive(Debug, Default)]
pub(crate) struct MessageStream {
    /// The rest of the message that the last chunk began.
    unsent: Bytes,
    /// The received beginning of a message, with its header.
    partial: Vec<u8>,
}

/// The peer announced a message above the size limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("node message of {0} bytes exceeds the size limit")]
pub(crate) struct Oversized(usize);

impl MessageStream {
    /// Appends messages from `next` to `chunk`, up to a length of `limit`. Returns whether more may
    /// be waiting.
    pub(crate) fn fill(
        &mut self,
        chunk: &mut Vec<u8>,
        limit: usize,
        mut next: impl FnMut() -> Option<Bytes>,
    ) -> bool {
        while chunk.len() + HEADER_BYTES < limit {
            if self.unsent.is_empty() {
                self.unsent = Bytes::new();
                let Some(message) = next() else { return false };
                chunk.extend_from_slice(&(message.len() as u32).to_le_bytes());
                self.unsent = message;
            }
            let length = self.unsent.len().min(limit - chunk.len());
            chunk.extend_from_slice(&self.unsent[..length]);
            self.unsent.advance(length);
        }
        true
    }

    /// Passes each message that `chunk` completes to `deliver`.
    pub(crate) fn receive(
        &mut self,
        chunk: &[u8],
        mut deliver: impl FnMut(&[u8]),
    ) -> Result<(), Oversized> {
        self.partial.extend_from_slice(chunk);
        let mut rest = &self.partial[..];
        while let Some((header, body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let length = u32::from_le_bytes(*header) as usize;
            if length > Messenger::MESSAGE_BYTES_MAX {
                return Err(Oversized(length));
            }
            let Some((message, after)) = body.split_at_checked(length) else { break };
            deliver(message);
            rest = after;
        }
        if rest.len() < self.partial.len() {
            self.partial = rest.to_vec();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_any_chunk_size() {
        let messages = [0, 1, 300, 0, 17, 4, 0].map(|len| Bytes::from(vec![len as u8; len]));
        for limit in HEADER_BYTES + 1..400 {
            let (mut sender, mut receiver) = (MessageStream::default(), MessageStream::default());
            let (mut queue, mut received) = (messages.iter().cloned(), Vec::new());
            let mut has_more = true;
            while has_more {
                let mut chunk = Vec::new();
                has_more = sender.fill(&mut chunk, limit, || queue.next());
                assert!(chunk.len() <= limit);
                receiver.receive(&chunk, |message| received.push(message.to_vec())).unwrap();
            }
            assert_eq!(received, messages, "chunks of {limit} bytes");
            assert!(receiver.partial.is_empty());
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
            let mut receive = |chunk| stream.receive(chunk, |m| consumed += HEADER_BYTES + m.len());
            match bytes.chunks(7).try_for_each(&mut receive) {
                Ok(()) => assert_eq!(consumed + stream.partial.len(), bytes.len()),
                Err(_) => refused += 1,
            }
        }
        assert!((1..2000).contains(&refused));
    }
}
