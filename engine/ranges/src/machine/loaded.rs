//! The [snapshot](super::snapshot) of a range that starts with loaded rows.

use super::snapshot::{CHUNK_BYTES, encode_header};
use super::{Descriptor, Progress};
use crate::bounds::Bounds;
use crate::codec::escape;
use crate::keys::{Space, path};
use crate::wire;

/// The log index of such a snapshot.
pub(crate) const INDEX: u64 = 1;

/// Returns the first chunk. The rows need this `version` of the service.
pub(crate) fn header(bounds: Bounds, version: u8) -> Vec<u8> {
    let descriptor = Descriptor { bounds: Some(bounds), version, ..Descriptor::default() };
    encode_header(&descriptor, &Progress { applied: INDEX, ..Progress::default() })
}

/// Appends a row to a further chunk. Returns whether that is full.
pub(crate) fn append_row(chunk: &mut Vec<u8>, key: &[u8], name: &[u8], value: &[u8]) -> bool {
    wire::append_item(chunk, Space::Rows, &path(key, name), &escape(value.to_vec()));
    chunk.len() >= CHUNK_BYTES
}
