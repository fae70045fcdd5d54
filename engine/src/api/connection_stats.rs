//! The socket and the buffers of a client connection, for lists of clients.

use std::net::SocketAddr;
use std::os::fd::RawFd;

use crate::telemetry::counter::Counter;

/// Statistics of one client connection, readable from any thread. The engine updates them after
/// each callback and completed send. See [`Protocol::on_open`](crate::Protocol::on_open).
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ConnectionStats {
    /// The address at which the client has reached this node.
    pub local_addr: Option<SocketAddr>,
    /// The number of the socket's descriptor. Do not use it for I/O.
    pub fd: Option<RawFd>,
    /// Received bytes that the protocol has not consumed.
    pub input_bytes: Counter,
    /// Bytes of the requests in flight.
    pub request_bytes: Counter,
    /// Bytes of replies that the kernel has not accepted.
    pub output_bytes: Counter,
    /// All bytes received.
    pub total_input_bytes: Counter,
    /// All bytes of replies.
    pub total_output_bytes: Counter,
}
