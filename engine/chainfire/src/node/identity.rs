//! The data directory's identity file, written at the first start and verified at every restart.
//!
//! It prevents a node from adopting another node's votes and log entries.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_core::NodeId;

use super::error::StartError;

const FILE: &str = "NODE";

/// The identity of a data directory and of the current run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: u128,
    pub(crate) node: NodeId,
    /// WAL store ID, chosen at random at the first start.
    pub(crate) store: u128,
    /// Increases with every start.
    pub(crate) incarnation: u64,
    /// The node has not yet caught up. It may have lost its disk, and with it entries and votes
    /// that its peers rely on.
    pub(crate) new: bool,
    /// In addition, the group is known to have a history, so the node votes in no election.
    pub(crate) log_lost: bool,
}

impl Identity {
    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut value = |name| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        Some(Self {
            cluster: u128::from_str_radix(value("cluster")?, 16).ok()?,
            node: NodeId(value("node")?.parse().ok()?),
            store: u128::from_str_radix(value("store")?, 16).ok()?,
            incarnation: value("incarnation")?.parse().ok()?,
            new: value("new").is_some(),
            log_lost: value("log_lost").is_some(),
        })
    }

    fn format(&self) -> String {
        let Self { cluster, node, store, incarnation, new, log_lost } = self;
        let new = if *new { "new yes\n" } else { "" };
        let log_lost = if *log_lost { "log_lost yes\n" } else { "" };
        format!(
            "cluster {cluster:032x}\nnode {node}\nstore {store:032x}\n\
             incarnation {incarnation}\n{new}{log_lost}"
        )
    }

    fn describe(&self) -> String {
        format!("node {} of cluster {:032x}", self.node, self.cluster)
    }
}

/// Fails if `data` is a data directory of the Multi-Raft engine, whose identity file has a shard
/// count. Any other path passes, even if it does not exist.
pub(crate) fn check_data_directory(data: &Path) -> Result<(), StartError> {
    let text = fs::read_to_string(data.join(FILE)).unwrap_or_default();
    let lines: Vec<_> = text.lines().map_while(|line| line.split_once(' ')).collect();
    let [("cluster", cluster), ("node", node), ("shards", _), ..] = lines[..] else {
        return Ok(());
    };
    Err(StartError::Foreign {
        path: data.to_owned(),
        found: format!(
            "FlareDB or another Multi-Raft engine program (node {node} of cluster {cluster})"
        ),
        expected: "ChainFire or another RaftNode program".to_owned(),
    })
}

/// Reads a directory's identity. Returns `None` if the file is corrupt.
pub(crate) fn read(data: &Path) -> io::Result<Option<Identity>> {
    Ok(Identity::parse(&fs::read_to_string(data.join(FILE))?))
}

/// Fails if the data directory belongs to another node. Returns `None` if it is unused.
fn verify(data: &Path, cluster: u128, node: NodeId) -> Result<Option<Identity>, StartError> {
    check_data_directory(data)?;
    let path = data.to_owned();
    match read(data) {
        Ok(Some(found)) if (found.cluster, found.node) == (cluster, node) => Ok(Some(found)),
        Ok(found) => {
            let corrupt = || format!("an unknown node (its {FILE} file is corrupt)");
            let found = found.map_or_else(corrupt, |found| found.describe());
            let expected = Identity { cluster, node, ..Identity::default() }.describe();
            Err(StartError::Foreign { path, found, expected })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StartError::Folder { path, error }),
    }
}

/// Validates the settings and the data directory as a start does, and changes nothing.
#[cfg(feature = "server")]
pub(crate) fn check_start(config: &super::NodeConfig) -> Result<(), StartError> {
    config.address().and(config.core())?;
    verify(&config.data, config.cluster_id, config.node).map(drop)
}

/// Creates or verifies the data directory and records a new incarnation. That exceeds `latest`, the
/// highest one known from other sources.
pub(crate) fn open(
    data: &Path,
    cluster: u128,
    node: NodeId,
    latest: u64,
) -> Result<Identity, StartError> {
    let found = verify(data, cluster, node)?;
    let failed = |error| StartError::Folder { path: data.to_owned(), error };
    wal::private::create_dir(data).map_err(failed)?;
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    let store = random().map_err(failed)?;
    let mut identity =
        found.unwrap_or(Identity { cluster, node, store, new: true, ..Identity::default() });
    let (latest, step) = (latest.max(identity.incarnation), random().map_err(failed)? as u32);
    identity.incarnation = net::next_incarnation(clock, latest, step);
    write(data, &identity).map_err(failed)?;
    Ok(identity)
}

/// Durably records that the node has caught up.
pub(crate) fn mark_caught_up(data: &Path, identity: &Identity) -> io::Result<()> {
    write(data, &Identity { new: false, log_lost: false, ..*identity })
}

/// Durably records that the node must not vote until it has caught up.
pub(crate) fn mark_log_lost(data: &Path, identity: &mut Identity) -> io::Result<()> {
    let marked = Identity { new: true, log_lost: true, ..*identity };
    write(data, &marked).map(|()| *identity = marked)
}

pub(crate) fn write(data: &Path, identity: &Identity) -> io::Result<()> {
    write_atomically(data, FILE, identity.format())
}

/// Replaces a file so that a crash leaves either the old one or the new one. It needs no free
/// space, so the node can start on a full disk.
pub(crate) fn write_atomically(
    dir: &Path,
    name: &str,
    contents: impl AsRef<[u8]>,
) -> io::Result<()> {
    wal::small_file::replace(dir, name, contents.as_ref())
}

pub(super) fn random() -> io::Result<u128> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(data: &Path, cluster: u128, node: NodeId) -> Result<Identity, StartError> {
        super::open(data, cluster, node, 0)
    }

    #[test]
    fn data_directory_is_bound_to_its_node() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 7, NodeId(3)).unwrap();
        let second = open(dir.path(), 7, NodeId(3)).unwrap();
        assert_eq!((first.store, first.new, second.new), (second.store, true, true));
        mark_caught_up(dir.path(), &second).unwrap();
        assert!(!open(dir.path(), 7, NodeId(3)).unwrap().new);
        assert!(second.incarnation > first.incarnation);
        for (cluster, node) in [(8, 3), (7, 4)] {
            let refused = open(dir.path(), cluster, NodeId(node)).unwrap_err().to_string();
            assert!(refused.contains("node 3 of cluster"), "{refused}");
        }
        fs::write(dir.path().join(FILE), "scribble").unwrap();
        assert!(open(dir.path(), 7, NodeId(3)).unwrap_err().to_string().contains("corrupt"));
    }
}
