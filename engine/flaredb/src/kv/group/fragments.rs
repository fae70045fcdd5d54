//! Divides the snapshot chunk of a large value, because the engine limits the size of a chunk.
//!
//! Each fragment is tag 18 and the next bytes of the chunk. The last one has tag 19.

use bytes::Bytes;
use engine::RestoreError;

use super::Kv;

const FRAGMENT: u8 = 18;
const LAST_FRAGMENT: u8 = 19;

/// No state before command version 14 has a longer chunk.
const WHOLE_BYTES_MAX: usize = 32 << 20;

/// A chunk that is partly written or restored.
#[derive(Debug)]
pub(super) enum Fragments {
    Writing { rest: Bytes, has_more_chunks: bool },
    Restoring(Vec<u8>),
}

impl Kv {
    /// Appends the next chunk or fragment. Returns whether more follow.
    pub(super) fn write_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        let (mut rest, has_more_chunks) = match self.fragments.take().map(|it| *it) {
            Some(Fragments::Writing { rest, has_more_chunks }) => (rest, has_more_chunks),
            _ => {
                let start = piece.len();
                let has_more_chunks = self.write_chunk(bytes, piece);
                if piece.len() - start <= WHOLE_BYTES_MAX {
                    return has_more_chunks;
                }
                let whole = Bytes::from(std::mem::replace(piece, piece[..start].to_vec()));
                (whole.slice(start..), has_more_chunks)
            }
        };
        let data = rest.split_to(rest.len().min(bytes.clamp(1, WHOLE_BYTES_MAX)));
        piece.push(if rest.is_empty() { LAST_FRAGMENT } else { FRAGMENT });
        piece.extend_from_slice(&data);
        if rest.is_empty() {
            return has_more_chunks;
        }
        self.fragments = Some(Box::new(Fragments::Writing { rest, has_more_chunks }));
        true
    }

    pub(super) fn load_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let mut chunk = match self.fragments.take().map(|it| *it) {
            Some(Fragments::Restoring(chunk)) => chunk,
            _ => Vec::new(),
        };
        match piece {
            [FRAGMENT, data @ ..] => {
                chunk.extend_from_slice(data);
                self.fragments = Some(Box::new(Fragments::Restoring(chunk)));
                Ok(())
            }
            [LAST_FRAGMENT, data @ ..] => {
                chunk.extend_from_slice(data);
                self.load_chunk(&chunk)
            }
            _ if chunk.is_empty() => self.load_chunk(piece),
            _ => Err(RestoreError("incomplete fragmented chunk")),
        }
    }
}
