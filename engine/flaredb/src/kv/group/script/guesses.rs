//! Supplies possibly stale values for the keys that a run on copies lacks, so that it finds more.

use bytes::Bytes;

use crate::kv::format::{Answer, Query};
use crate::kv::partition::Partition;
use crate::kv::partition::excerpt::{EXCERPT_BYTES_MAX, Excerpt, ExcerptQuery};

/// A larger value is left to the next read, which copies only the parts that are needed.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Sends a query to a replica of a key's group, and waits for the reply.
type Read = dyn Fn(&[u8], Bytes) -> Option<Bytes> + Send + Sync;

pub(crate) struct Guesses {
    read: Box<Read>,
    keys_left: usize,
    bytes_left: usize,
}

impl Guesses {
    pub(crate) fn new(
        keys_max: usize,
        read: impl Fn(&[u8], Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), keys_left: keys_max, bytes_left: EXCERPT_BYTES_MAX }
    }

    /// Copies a key into a scratch partition. A failed read or a limit ends all guessing.
    pub(super) fn load(&mut self, key: &[u8], partition: &mut Partition) -> Option<()> {
        let keys_left = std::mem::take(&mut self.keys_left).checked_sub(1)?;
        let query = ExcerptQuery::encode_small(key, VALUE_BYTES_MAX);
        let reply = (self.read)(key, Query::Recent(&query).encode(0))?;
        self.bytes_left = self.bytes_left.checked_sub(reply.len())?;
        self.keys_left = keys_left;
        let excerpt = Excerpt::of(Answer::decode(&reply)?)
            .filter(|it| it.omitted == 0 && !it.image.is_empty())?;
        partition.store_part(key, excerpt.image, 0, 0)
    }
}

impl std::fmt::Debug for Guesses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guesses").field("keys_left", &self.keys_left).finish_non_exhaustive()
    }
}
