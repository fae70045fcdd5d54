//! Network connections of a shard: peers, snapshot transfers and clients.

pub(crate) mod client;
pub(crate) mod node_messages;
pub(crate) mod peer;
pub(crate) mod snapshots;
