//! The ports on which a node serves Redis clients.

/// The port to which a client has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Port {
    /// Redirects like a node of Redis Cluster.
    Cluster,
    /// Shows the whole cluster as one Redis master.
    Standalone,
    /// Shows it as a read-only replica of that master.
    Replica,
    /// Acts as a Redis Sentinel, and serves no data.
    Sentinel,
}

impl Port {
    /// Returns the configuration key of its address.
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Self::Cluster => "listen_client",
            Self::Standalone => "standalone",
            Self::Replica => "sentinel_replica",
            Self::Sentinel => "sentinel",
        }
    }

    /// Returns the server mode that HELLO and INFO report.
    pub(crate) fn mode(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Standalone | Self::Replica => "standalone",
            Self::Sentinel => "sentinel",
        }
    }
}
