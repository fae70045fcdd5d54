//! Encoding of catalogue records and control messages: little-endian integers and length-prefixed
//! lists.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, BytesMut};
use raft_core::NodeId;

/// Maximum length of a node list.
const NODES_MAX: u64 = 4096;

pub(crate) fn put_nodes(out: &mut Vec<u8>, nodes: &[NodeId]) {
    out.put_u64_le(nodes.len() as u64);
    nodes.iter().for_each(|node| out.put_u64_le(node.0));
}

pub(crate) fn take_nodes(rest: &mut &[u8]) -> Option<Vec<NodeId>> {
    let length = rest.try_get_u64_le().ok()?;
    if length > NODES_MAX || (rest.len() as u64) < 8 * length {
        return None;
    }
    Some((0..length).map(|_| NodeId(rest.get_u64_le())).collect())
}

/// Encodes an address as text, and `None` as the empty string.
pub(crate) fn put_addr(out: &mut Vec<u8>, addr: Option<SocketAddr>) {
    let text = addr.map(|addr| addr.to_string()).unwrap_or_default();
    // An address with its port and scope is shorter than 100 characters.
    out.put_u8(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

pub(crate) fn take_addr(rest: &mut &[u8]) -> Option<Option<SocketAddr>> {
    let length = usize::from(rest.try_get_u8().ok()?);
    let (text, after) = rest.split_at_checked(length)?;
    *rest = after;
    if text.is_empty() {
        return Some(None);
    }
    Some(Some(std::str::from_utf8(text).ok()?.parse().ok()?))
}

pub(crate) fn take_bool(rest: &mut &[u8]) -> Option<bool> {
    match rest.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// Removes `bytes` from the start of `buffer`, and frees its memory if nothing is left.
pub(crate) fn consume(buffer: &mut BytesMut, bytes: usize) {
    buffer.advance(bytes);
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}
