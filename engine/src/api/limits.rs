//! Resource limits of a node.
//!
//! Every queue and buffer is bounded, and nothing blocks on a full one. A request over a limit is
//! refused as busy or left unread in its socket. A peer message over a limit is dropped and
//! counted; Raft retransmits as needed.

use super::error::StartError;

/// Resource limits. Each applies per shard unless stated otherwise.
///
/// Start from the default. Some limits are fields; the others have a getter and a `with_` method.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Client connections per node. Further connections are closed immediately. Default: 10,000.
    pub connections: usize,
    /// Requests in flight per client connection; further requests stay in the socket. This bounds
    /// how long one client delays the others. It is multiplied by 8 while no other client of the
    /// shard is or was recently active. Default: 128.
    pub connection_requests: usize,
    /// Request bytes in flight per client connection; the request that crosses the limit is still
    /// accepted. This bounds the data that one client queues ahead of others in the WAL and on peer
    /// connections. Multiplied by 8 like `connection_requests`. Default: 64 KiB.
    pub connection_bytes: usize,
    /// The rate shared by throttled connections, in bytes per second: at least 1 MiB, or 0 for
    /// no throttling. A connection is throttled if it has over 1 MiB of commands queued while
    /// interactive clients use the node. A write costs its size plus 384 bytes, a read its size
    /// plus 64, and a reply an eighth of its size. Default: 16 MiB/s.
    pub throttle_bytes_per_second: u64,
    /// Requests in flight over all client connections; further requests stay in their sockets.
    /// A connection with none in flight may still submit one. Default: 4096.
    pub client_requests: usize,
    /// Request bytes in flight over all client connections; the request that crosses the limit
    /// is still accepted. Default: 2 MiB.
    pub client_bytes: usize,
    /// Bytes of partially received commands over all client connections. Above it, a client
    /// that adds to a partial command of over 64 KiB is disconnected. [Large
    /// requests](crate::Protocol::expected_bytes) share half as much again. Default: 64 MiB.
    pub client_input_bytes: usize,
    /// Unsent reply bytes of one client above which its input is no longer read. Default: 1 MiB.
    pub connection_output_bytes: usize,
    /// Unsent reply bytes of one client above which it is disconnected. Replies to requests that
    /// were already accepted can reach this limit. A client that is owed the reply to a write is
    /// disconnected only once it has read nothing for 5 seconds. Default: 64 MiB.
    pub connection_output_bytes_max: usize,
    /// Unsent reply bytes over all client connections. Above it, clients that exceed
    /// `connection_output_bytes` are disconnected in the same way, or at once if a write gets
    /// a reply of that size. Half of it is the *soft limit*, above which a protocol may
    /// [refuse requests](crate::ProtocolContext::note_output_refusal). For such a write and for
    /// the soft limit, large replies to forwarded requests count too. Default: 512 MiB.
    pub client_output_bytes: usize,
    /// Bytes of read replies per event loop iteration; further reads are refused as busy.
    /// Default: 256 MiB.
    pub read_reply_bytes: usize,
    /// Requests in flight for the shard's groups, from all sources. Writes are refused as busy
    /// above this limit, and reads above twice the limit. Default: 65,536.
    pub requests: usize,
    /// Bytes of requests waiting for a leader; further ones are refused as busy. A request of over
    /// 2 MiB counts a 64th of its size, and is refused above half the limit. Default: 16 MiB.
    pub parked_bytes: usize,
    /// Messages queued for a shard by other shards and threads; further requests are refused as
    /// busy. Default: 4096.
    pub mesh_messages: usize,
    /// Request bytes queued for a shard by non-shard threads; further requests are refused as busy.
    /// Default: 16 MiB.
    pub mesh_bytes: usize,
    /// Uncommitted payload bytes per group; further writes are refused as busy. Default: 4 MiB.
    pub group_uncommitted_bytes: usize,
    /// Payload bytes that a group applies in one batch before other groups run. Default: 1 MiB.
    pub group_apply_bytes: usize,
    /// Bytes appended to the WAL and not yet durable. Above it, writes are refused as busy;
    /// above twice the limit, entries from leaders are dropped. Default: 8 MiB.
    pub wal_pending_bytes: usize,
    /// Bytes queued per peer connection; further entries are dropped. Default: 5 MiB.
    pub peer_bytes: usize,
    /// Bytes reserved above `peer_bytes` for votes, heartbeats and replies, so that a slow
    /// connection does not cause an election. Default: 1 MiB.
    pub peer_reserve_bytes: usize,
    /// Bytes per peer connection that the kernel has not accepted yet. Above it, messages stay
    /// queued. Default: 4 MiB.
    pub peer_unsent_bytes: usize,
    /// The largest snapshot file accepted from a peer, in bytes. Default: 256 GiB.
    pub snapshot_file_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            connection_requests: 128,
            connection_bytes: 64 << 10,
            throttle_bytes_per_second: 16 << 20,
            client_requests: 4096,
            client_bytes: 2 << 20,
            client_input_bytes: 64 << 20,
            connection_output_bytes: 1 << 20,
            connection_output_bytes_max: 64 << 20,
            client_output_bytes: 512 << 20,
            read_reply_bytes: 256 << 20,
            requests: 65_536,
            parked_bytes: 16 << 20,
            mesh_messages: 4096,
            mesh_bytes: 16 << 20,
            group_uncommitted_bytes: 4 << 20,
            group_apply_bytes: 1 << 20,
            wal_pending_bytes: 8 << 20,
            peer_bytes: 5 << 20,
            peer_reserve_bytes: 1 << 20,
            peer_unsent_bytes: 4 << 20,
            snapshot_file_bytes: 256 << 30,
        }
    }
}

/// Multiplies the per-connection limits of the only active client of a shard.
const ALONE: usize = 8;

impl Limits {
    /// Returns the requests and bytes that a client connection may have in flight.
    pub(crate) fn of_connection(&self, alone: bool) -> (usize, usize) {
        let times = if alone { ALONE } else { 1 };
        (
            self.connection_requests.saturating_mul(times),
            self.connection_bytes.saturating_mul(times),
        )
    }

    pub(crate) fn validate(&self) -> Result<(), StartError> {
        let counts = [self.connection_requests, self.client_requests, self.requests];
        if counts.contains(&0) || self.mesh_messages == 0 {
            return Err(StartError::Config("limits on requests must be at least 1"));
        }
        let bytes = [
            self.connection_bytes,
            self.client_bytes,
            self.client_input_bytes,
            self.connection_output_bytes,
            self.connection_output_bytes_max,
            self.client_output_bytes,
            self.read_reply_bytes,
            self.mesh_bytes,
            self.group_uncommitted_bytes,
            self.group_apply_bytes,
            self.wal_pending_bytes,
            self.peer_bytes,
            self.peer_unsent_bytes,
        ];
        if bytes.into_iter().any(|bytes| bytes < 4096) {
            return Err(StartError::Config("limits on bytes must be at least 4096"));
        }
        if (1..1 << 20).contains(&self.throttle_bytes_per_second) {
            return Err(StartError::Config(
                "throttle_bytes_per_second (throttle_bytes_per_second) must be 0 or at least 1 MiB",
            ));
        }
        Ok(())
    }
}

/// Returns the unsent reply bytes above which requests for more are refused. The rest of
/// `hard_limit` is left to writes that have already started.
pub(crate) fn soft_output_limit(hard_limit: usize) -> usize {
    hard_limit / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_takes_a_small_part_of_what_a_core_does_at_once() {
        let limits = Limits::default();
        let (requests, bytes) = limits.of_connection(false);
        assert!(16 * requests <= limits.client_requests && 16 * bytes <= limits.client_bytes);
        let (requests, bytes) = limits.of_connection(true);
        assert!(2 * requests <= limits.client_requests && 2 * bytes <= limits.client_bytes);
    }
}
