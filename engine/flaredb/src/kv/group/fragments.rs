//! Divides the snapshot chunk of a large value, because the engine limits the size of a chunk.
//!
//! Each fragment is tag 18 and the next bytes of the chunk. The last one has tag 19.

use bytes::{Buf, Bytes};
use engine::RestoreError;

use super::Kv;

const FRAGMENT: u8 = 18;
const LAST_FRAGMENT: u8 = 19;

/// No state before command version 14 has a longer chunk.
const WHOLE_BYTES_MAX: usize = 32 << 20;

/// A chunk that is partly written or restored.
#[derive(Debug, Default)]
pub(super) struct Fragments {
    unwritten: Bytes,
    has_more_chunks: bool,
    received: Vec<u8>,
}

impl Kv {
    /// Appends the next chunk or fragment. Returns whether more follow.
    pub(super) fn write_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        let Some(fragments) = &mut self.fragments else {
            let start = piece.len();
            let has_more_chunks = self.write_chunk(bytes, piece);
            if piece.len() - start <= WHOLE_BYTES_MAX {
                return has_more_chunks;
            }
            let unwritten = Bytes::from(std::mem::replace(piece, piece[..start].to_vec()));
            let unwritten = unwritten.slice(start..);
            self.fragments =
                Some(Box::new(Fragments { unwritten, has_more_chunks, received: Vec::new() }));
            return self.write_piece(bytes, piece);
        };
        let length = fragments.unwritten.len().min(bytes.clamp(1, WHOLE_BYTES_MAX));
        let is_last = length == fragments.unwritten.len();
        piece.push(if is_last { LAST_FRAGMENT } else { FRAGMENT });
        piece.extend_from_slice(&fragments.unwritten[..length]);
        fragments.unwritten.advance(length);
        self.fragments.take_if(|_| is_last).is_none_or(|fragments| fragments.has_more_chunks)
    }

    pub(super) fn load_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        match piece {
            [tag @ (FRAGMENT | LAST_FRAGMENT), data @ ..] => {
                self.fragments.get_or_insert_default().received.extend_from_slice(data);
                let complete = self.fragments.take_if(|_| *tag == LAST_FRAGMENT);
                complete.map_or(Ok(()), |chunk| self.load_chunk(&chunk.received))
            }
            _ if self.fragments.is_some() => Err(RestoreError("incomplete fragmented chunk")),
            _ => self.load_chunk(piece),
        }
    }
}
