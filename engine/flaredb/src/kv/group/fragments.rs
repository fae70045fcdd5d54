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
        let begun = match self.fragments.take().map(|it| *it) {
            Some(Fragments::Restoring(chunk)) => Some(chunk),
            _ => None,
        };
        let [tag @ (FRAGMENT | LAST_FRAGMENT), data @ ..] = piece else {
            return match begun {
                None => self.load_chunk(piece),
                Some(_) => Err(RestoreError("incomplete fragmented chunk")),
            };
        };
        let mut chunk = begun.unwrap_or_default();
        chunk.extend_from_slice(data);
        if *tag == LAST_FRAGMENT {
            return self.load_chunk(&chunk);
        }
        self.fragments = Some(Box::new(Fragments::Restoring(chunk)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::GroupId;

    use super::*;

    #[test]
    fn a_whole_chunk_may_not_follow_a_fragment() {
        for fragment in [&[FRAGMENT][..], &[FRAGMENT, 1]] {
            let mut kv = Kv::create(GroupId(0), None, 0, Default::default());
            kv.load_piece(fragment).unwrap();
            assert_eq!(kv.load_piece(&[1]).unwrap_err().0, "incomplete fragmented chunk");
        }
    }
}
