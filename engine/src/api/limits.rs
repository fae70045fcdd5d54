//! The budgets of a node, all in one place: what may be under way, and what happens beyond.
//!
//! Nothing grows without one of these bounds and nothing waits for room. A request beyond a budget
//! is refused as busy, or left in its client's socket; a message beyond one is dropped and counted,
//! as Raft repeats what matters.

use super::error::StartError;

/// The budgets of a node. Per shard where nothing else is said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Client connections per node; more are closed at once.
    pub connections: usize,
    /// Requests under way per client connection; more are left in its socket. What others ask next
    /// waits until these are in the log; eight times as many while no other client of the shard has
    /// any, or had any of late.
    pub connection_requests: usize,
    /// Bytes of these requests; the one that passes it still goes. What one client sends at once
    /// stands before what others send next: in the log, and on the way to other nodes. Eight times
    /// as many while no other client of the shard has any under way.
    pub connection_bytes: usize,
    /// What is taken from all connections together that are more than 1 MiB of commands ahead of
    /// their answers, while other clients of the node ask for little; 0 for no limit. A write
    /// counts 384 bytes more than it has, a read 64, an answer an eighth.
    pub flood_bytes_per_second: u64,
    /// Requests under way of all client connections together; more are left in their sockets. Only
    /// who has none under way always gets one in.
    pub door_requests: usize,
    /// Bytes of these requests; the one that passes it still goes.
    pub door_bytes: usize,
    /// Bytes of commands that have come in part only. Who adds to them beyond is cut off.
    pub door_input_bytes: usize,
    /// Bytes that one client has not taken, beyond which nothing more is read from it.
    pub connection_output_bytes: usize,
    /// Bytes that one client has not taken, beyond which it is cut off: answers to what it had
    /// asked before may be as many.
    pub connection_output_bytes_max: usize,
    /// Bytes that no client of the shard has taken. Beyond, who has not taken more than
    /// `connection_output_bytes` of them is spared, and others are cut off.
    pub door_output_bytes: usize,
    /// Answers to reads that a shard gives in one turn, in bytes; reads beyond are refused as busy.
    pub answer_bytes: usize,
    /// Requests under way for groups of the shard, from whoever; more are refused as busy.
    pub requests: usize,
    /// Bytes of requests that wait for a leader; more are refused as busy.
    pub parked_bytes: usize,
    /// Parcels that wait for a shard from other shards and threads; more are refused as busy.
    pub mesh_parcels: usize,
    /// Bytes of requests from other threads that wait for a shard; more are refused as busy.
    pub mesh_bytes: usize,
    /// Payload of a group that is proposed and not committed, in bytes; writes beyond are refused
    /// as busy.
    pub group_uncommitted_bytes: usize,
    /// Payload that a group applies at once, in bytes, before the others have their turn.
    pub group_apply_bytes: usize,
    /// Bytes that were handed to the log and are not durable. Beyond, writes are refused as busy;
    /// beyond twice as much, entries from leaders are dropped.
    pub log_fill_bytes: usize,
    /// Bytes for one peer that wait for its lane; entries beyond are dropped.
    pub peer_bytes: usize,
    /// Beyond that for votes, heartbeats and answers, in bytes: who is slow is not deposed.
    pub peer_reserve_bytes: usize,
    /// Bytes on a lane that the kernel has not taken, beyond which messages wait for it.
    pub peer_unsent_bytes: usize,
    /// The longest file of a snapshot that is taken from a peer, in bytes.
    pub snapshot_file_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            connection_requests: 128,
            connection_bytes: 64 << 10,
            flood_bytes_per_second: 16 << 20,
            door_requests: 4096,
            door_bytes: 2 << 20,
            door_input_bytes: 64 << 20,
            connection_output_bytes: 1 << 20,
            connection_output_bytes_max: 64 << 20,
            door_output_bytes: 512 << 20,
            answer_bytes: 256 << 20,
            requests: 65_536,
            parked_bytes: 16 << 20,
            mesh_parcels: 4096,
            mesh_bytes: 16 << 20,
            group_uncommitted_bytes: 4 << 20,
            group_apply_bytes: 1 << 20,
            log_fill_bytes: 8 << 20,
            peer_bytes: 5 << 20,
            peer_reserve_bytes: 1 << 20,
            peer_unsent_bytes: 4 << 20,
            snapshot_file_bytes: 256 << 30,
        }
    }
}

/// How many times its share a client may have under way while nobody waits for it.
const ALONE: usize = 8;

impl Limits {
    /// The requests and bytes that a client connection may have under way.
    pub(crate) fn of_connection(&self, alone: bool) -> (usize, usize) {
        let times = if alone { ALONE } else { 1 };
        (
            self.connection_requests.saturating_mul(times),
            self.connection_bytes.saturating_mul(times),
        )
    }

    pub(crate) fn validate(&self) -> Result<(), StartError> {
        let counts = [self.connection_requests, self.door_requests, self.requests];
        if counts.contains(&0) || self.mesh_parcels == 0 {
            return Err(StartError::Config("limits on requests must be at least 1"));
        }
        let bytes = [
            self.connection_bytes,
            self.door_bytes,
            self.door_input_bytes,
            self.connection_output_bytes,
            self.connection_output_bytes_max,
            self.door_output_bytes,
            self.answer_bytes,
            self.mesh_bytes,
            self.group_uncommitted_bytes,
            self.group_apply_bytes,
            self.log_fill_bytes,
            self.peer_bytes,
            self.peer_unsent_bytes,
        ];
        if bytes.into_iter().any(|bytes| bytes < 4096) {
            return Err(StartError::Config("limits on bytes must be at least 4096"));
        }
        if (1..1 << 20).contains(&self.flood_bytes_per_second) {
            return Err(StartError::Config("flood_bytes_per_second must be 0 or at least 1 MiB"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_takes_a_small_part_of_what_a_core_does_at_once() {
        let limits = Limits::default();
        let (requests, bytes) = limits.of_connection(false);
        assert!(16 * requests <= limits.door_requests && 16 * bytes <= limits.door_bytes);
        let (requests, bytes) = limits.of_connection(true);
        assert!(2 * requests <= limits.door_requests && 2 * bytes <= limits.door_bytes);
    }
}
