//! The `AUTHENTICATED` file, which lists the peers that may never again connect in plaintext.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use raft_core::NodeId;

use super::Settings;
use super::state::{verified_text, with_checksum};
use crate::tls::Tls;

/// The name of the file that stores [`AuthenticatedPeers`].
pub const AUTHENTICATED_FILE: &str = "AUTHENTICATED";

/// The peers that a node has seen with the cluster secret or a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthenticatedPeers {
    nodes: BTreeSet<NodeId>,
    /// The file is corrupt, so any node may have been listed.
    has_everyone: bool,
}

impl AuthenticatedPeers {
    /// Reads the file of a node that is about to start. A node that `authenticates` nobody deletes
    /// it instead, so that its cluster can later get a secret by a rolling restart again.
    fn open(data: &Path, authenticates: bool) -> io::Result<Self> {
        let path = data.join(AUTHENTICATED_FILE);
        let read = match authenticates {
            true => fs::read(&path).map(|bytes| Self::decode(&bytes)),
            false => fs::remove_file(&path).map(|()| Self::default()),
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Ok(peers) if peers.has_everyone => {
                let file = path.display();
                tracing::warn!(%file, "file is corrupt; no peer is admitted in plaintext");
                Ok(peers)
            }
            read => read,
        }
    }

    /// Returns whether `node` has been seen with the secret or a certificate.
    #[must_use]
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.has_everyone || self.nodes.contains(&node)
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        if !self.contains(node) {
            self.nodes.insert(node);
        }
    }

    /// Returns the stored form: one node ID per line, then a checksum.
    #[must_use]
    pub fn encode(&self) -> String {
        with_checksum(&String::from_iter(self.nodes.iter().map(|id| format!("{id}\n"))))
    }

    /// Decodes the output of [`Self::encode`]. If that is corrupt, the result contains every node.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let parse = |text: &str| text.lines().map(|id| id.parse().ok().map(NodeId)).collect();
        let nodes: Option<BTreeSet<_>> = verified_text(bytes).and_then(parse);
        Self { has_everyone: nodes.is_none(), nodes: nodes.unwrap_or_default() }
    }
}

impl Settings {
    /// Applies the peer TLS of a node that is about to start on the directory `data`.
    ///
    /// # Errors
    /// Fails if [`AUTHENTICATED_FILE`] exists, and cannot be read or deleted.
    pub fn with_tls(self, tls: Option<&Tls>, data: &Path) -> io::Result<Self> {
        let stored = AuthenticatedPeers::open(data, tls.is_some())?;
        Ok(match tls {
            Some(tls) => self.authenticates(tls.plaintext_policy(), stored),
            None => self,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = "2\n30\ncrc32c b89d41d8\n";

    #[test]
    fn the_text_does_not_change_and_a_corrupt_file_admits_nobody() {
        let mut peers = AuthenticatedPeers::default();
        [30, 2].into_iter().for_each(|node| peers.insert(NodeId(node)));
        assert_eq!(peers.encode(), FIXTURE);
        assert_eq!(AuthenticatedPeers::decode(FIXTURE.as_bytes()), peers);
        assert!(!peers.contains(NodeId(3)));
        for bit in 0..8 * FIXTURE.len() {
            let mut corrupt = FIXTURE.as_bytes().to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(AuthenticatedPeers::decode(&corrupt).contains(NodeId(3)), "bit {bit}");
        }
    }

    #[test]
    fn a_start_without_authentication_forgets_the_peers() {
        let dir = test_support::temp_dir();
        fs::write(dir.path().join(AUTHENTICATED_FILE), FIXTURE).unwrap();
        let lists_node_2 = |authenticates| {
            AuthenticatedPeers::open(dir.path(), authenticates).unwrap().contains(NodeId(2))
        };
        assert_eq!([true, false, true].map(lists_node_2), [true, false, false]);
    }
}
