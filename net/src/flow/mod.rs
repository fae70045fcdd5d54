//! Priorities and flow control on a peer connection.
//!
//! TCP fills every buffer on a slow path, and a heartbeat then waits behind all of them. So a
//! sender keeps only as many bytes in flight as the path delivers without a queue. The rest waits
//! here, where urgent frames can pass it.
//!
//! - `window`: sizes the bytes in flight by the measured round-trip time.
//! - `scheduler`: the send queues of a connection, and the order in which they are served.
//! - `wire`: probes, acknowledgements, and the fragments of large frames.
//! - `chunks`: the window of one snapshot transfer, which also covers the receiver's disk.
//!
//! The module performs no I/O, and every `now` is the time since a fixed instant.

mod chunks;
mod queue;
mod scheduler;
#[cfg(test)]
mod tests;
mod window;
mod wire;

pub use self::chunks::ChunkWindow;
pub use self::scheduler::{Class, Scheduler};
pub(crate) use self::wire::FlowInput;

/// The first byte of a control message whose other bytes continue the stream of large replies.
pub const LARGE_REPLIES_TAG: u8 = 0x82;
