//! Settings of a Raft node beyond [`NodeConfig`](crate::NodeConfig).

use wal::scrub::ScrubConfig;

/// The action at startup if the WAL or the snapshots are corrupt or incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "server", derive(serde::Deserialize), serde(rename_all = "lowercase"))]
#[non_exhaustive]
pub enum OnWalCorruption {
    /// Fail to start, and change nothing.
    #[default]
    Fail,
    /// Move the files to `quarantine/` in the data directory and catch up from the other members,
    /// without voting meanwhile. Fails like [`OnWalCorruption::Fail`] if the other voters are too
    /// few to elect a leader.
    Repair,
}

/// Optional settings for [`RaftNode::start_with`](crate::RaftNode::start_with).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The response to corruption found at startup. Default: [`OnWalCorruption::Fail`].
    pub on_wal_corruption: OnWalCorruption,
    /// The pace of the background check of the WAL and snapshots, which replaces corrupt files
    /// from the state in memory. Default: 8 MiB/s, every six hours.
    pub scrub: ScrubConfig,
    /// Lets a majority of the members form a new group. By default, empty members wait for all
    /// others, because an absent one may have the data of a group whose other disks were lost. Set
    /// it on each of them, only for their first start. Default: `false`.
    pub bootstrap_with_majority: bool,
    /// The address to bind for peers. Default: this node's in
    /// [`NodeConfig::members`](crate::NodeConfig::members).
    pub listen: Option<std::net::SocketAddr>,
    /// Members' peer addresses as `host:port`. They are resolved at each reconnect, and tried
    /// before the address in `members`, which may then have port 0. Default: none.
    pub host_names: std::collections::BTreeMap<raft_core::NodeId, String>,
}
