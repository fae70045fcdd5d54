//! Converts between node IDs and numbered host names, such as those of a StatefulSet. Ordinals
//! start at 0 and IDs at 1, so `db-0` is node 1.

use crate::address::{Address, NodeAddresses};

/// Stands for the ordinal in a pattern of host names.
const PLACEHOLDER: &str = "{ordinal}";

/// Returns the ID of the node on this host.
///
/// # Errors
/// The cause and the remedy, if the host name has no ordinal.
pub fn own_node() -> Result<u64, String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map_err(|error| format!("cannot read the host name: {error}; set `node` instead"))?;
    node_of(name.trim()).ok_or_else(|| {
        format!(
            "the host name `{}` does not end in a hyphen and a number, as `db-0` does; rename \
             the host, or pass --node",
            name.trim()
        )
    })
}

fn node_of(host: &str) -> Option<u64> {
    let (_, ordinal) = host.split('.').next()?.rsplit_once('-')?;
    ordinal.parse::<u32>().ok().map(|ordinal| u64::from(ordinal) + 1)
}

/// Returns the address of a node whose host name follows `pattern`, such as `db-{ordinal}.example`.
/// Returns `None` for node 0 and for an invalid pattern.
#[must_use]
pub fn address_of(pattern: &str, node: u64, port: u16) -> Option<Address> {
    let host = pattern.replace(PLACEHOLDER, &node.checked_sub(1)?.to_string());
    format!("{host}:{port}").parse().ok().filter(|_| pattern.contains(PLACEHOLDER))
}

/// The addresses of all nodes that may join by themselves.
#[derive(Clone, Debug)]
pub struct JoinPattern {
    pattern: String,
    listed: Vec<NodeAddresses>,
}

impl JoinPattern {
    /// Takes the settings `auto_join` and `nodes`.
    #[must_use]
    pub fn new(pattern: String, listed: Vec<NodeAddresses>) -> Self {
        Self { pattern, listed }
    }

    /// Returns a node's entry in the list, or else one with the ports of the lowest listed ID.
    #[must_use]
    pub fn addresses(&self, id: u64) -> Option<NodeAddresses> {
        self.listed.iter().find(|node| node.id == id).cloned().or_else(|| {
            let first = self.listed.iter().min_by_key(|node| node.id)?;
            let peer = address_of(&self.pattern, id, first.peer.port())?;
            let client = address_of(&self.pattern, id, first.client.port())?;
            Some(NodeAddresses { id, peer, client })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_label_gives_the_id() {
        for (host, node) in [("db-0", 1), ("db-2-11", 12), ("db-03.rack-7.example", 4)] {
            assert_eq!(node_of(host), Some(node), "{host}");
        }
        for host in ["", "db", "db-", "db1", "7", "db-1a", "db.rack-7", "db-99999999999"] {
            assert_eq!(node_of(host), None, "{host}");
        }
    }

    #[test]
    fn a_pattern_needs_the_placeholder_and_no_port() {
        assert_eq!(address_of("db-{ordinal}.test", 4, 7), "db-3.test:7".parse().ok());
        assert_eq!(address_of("db-{ordinal}.test", 0, 7), None);
        for pattern in ["", "true", "db-{id}.test", "db-{ordinal}.test:7"] {
            assert_eq!(address_of(pattern, 4, 7), None, "{pattern}");
        }
    }
}
