//! Settings of a Raft node beyond [`NodeConfig`](crate::NodeConfig).

use wal::scrub::ScrubConfig;

/// What a node does when it finds its WAL or snapshots corrupt or incomplete at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "server", derive(serde::Deserialize), serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum OnLogDamage {
    /// Fail to start, and change nothing.
    #[default]
    Fail,
    /// Move the files to `quarantine/` in the data directory and catch up from the other members,
    /// without voting meanwhile. Fails like [`OnLogDamage::Fail`] if the other voters are too few
    /// to elect a leader.
    Repair,
}

/// Optional settings for [`RaftNode::start_with`](crate::RaftNode::start_with).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The response to corruption found at startup. Default: [`OnLogDamage::Fail`].
    pub on_log_damage: OnLogDamage,
    /// The pace of the background check of the WAL and snapshots, which replaces corrupt files
    /// from the state in memory. Default: 8 MiB/s, every six hours.
    pub scrub: ScrubConfig,
    /// The address to bind for peers. Default: this node's in
    /// [`NodeConfig::members`](crate::NodeConfig::members).
    pub listen: Option<std::net::SocketAddr>,
    /// Members' peer addresses as `host:port`. They are resolved at each reconnect, and tried
    /// before the address in `members`, which may then have port 0. Default: none.
    pub host_names: std::collections::BTreeMap<raft_core::NodeId, String>,
}
