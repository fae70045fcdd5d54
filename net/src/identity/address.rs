//! The `ADDRESS` file, which keeps a copy of a data directory from displacing its running original.
//!
//! To its peers, a copy at a new address looks like a node that has moved. They would accept it,
//! and refuse the original from then on. Only the former address can tell the two cases apart.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use raft_core::NodeId;

use super::RunStatus;
use super::handshake::Inquiry;
use super::state::IdentityState;
use crate::inquiry::{ask_all, converse};
use crate::tls::Tls;

/// The node whose data directory was copied is still running.
#[derive(Debug, thiserror::Error)]
#[error("node {node} is still running at {addr}, on this directory or on its original")]
pub struct OriginalIsRunning {
    node: NodeId,
    addr: SocketAddr,
}

impl OriginalIsRunning {
    /// Returns the advice for the operator, if `error` has this cause.
    #[must_use]
    pub fn remedy(error: &io::Error) -> Option<&'static str> {
        error.get_ref()?.is::<Self>().then_some(
            "to move that node, stop it first. To clone its cluster, restore a backup into a new \
             one, or start the copies where they cannot reach the original",
        )
    }
}

/// The peer address at which a data directory has last run.
#[derive(Debug)]
pub struct AddressFile {
    data: PathBuf,
    current: SocketAddr,
    /// `None` if the file is missing or unreadable.
    stored: Option<SocketAddr>,
}

impl AddressFile {
    const NAME: &str = "ADDRESS";

    /// Reads the file of a node that is about to start at `current`.
    #[must_use]
    pub fn read(data: &Path, current: SocketAddr) -> Self {
        let text = fs::read_to_string(data.join(Self::NAME)).unwrap_or_default();
        let stored = text.strip_suffix('\n').and_then(|line| line.parse().ok());
        Self { data: data.to_owned(), current, stored }
    }

    /// If the address has changed, asks the former one which node runs there. `previous` is the
    /// directory's last incarnation. Blocks for up to about two seconds.
    ///
    /// # Errors
    /// [`OriginalIsRunning`] if that node has this node's ID, and its UUID or its last run.
    pub fn check_former(
        &self,
        (cluster_id, node): (u128, NodeId),
        previous: u64,
        tls: Option<&Tls>,
    ) -> io::Result<()> {
        let Some(addr) = self.stored.filter(|stored| *stored != self.current) else {
            return Ok(());
        };
        let (uuid, tls) = (IdentityState::load(&self.data, previous)?.uuid(), tls.cloned());
        let ask = move |node, addr| {
            let begin = |_, out: &mut Vec<u8>| {
                Inquiry::before_start(cluster_id, node, node, out).about_run(previous)
            };
            converse((node, addr), tls.as_ref(), begin, Inquiry::read)
        };
        let reply = ask_all([(node, addr)], ask, |_| true).pop();
        let is_original = reply.map(|reply| reply.credentials).is_some_and(|theirs| {
            theirs.status == RunStatus::Listed || uuid.is_some() && theirs.uuid() == uuid
        });
        if is_original { Err(io::Error::other(OriginalIsRunning { node, addr })) } else { Ok(()) }
    }

    /// Stores the current address in the initialized directory. A failure is only logged, because a
    /// node must start on a full disk.
    pub fn update(self) {
        if self.stored != Some(self.current) {
            let path = self.data.join(Self::NAME);
            let mut options = fs::File::options();
            let file = options.write(true).create(true).truncate(true).mode(0o600).open(path);
            let line = format!("{}\n", self.current);
            let write = |mut file: fs::File| file.write_all(line.as_bytes()).and(file.sync_all());
            if let Err(error) = file.and_then(write) {
                tracing::warn!(%error, "failed to write {}", Self::NAME);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_the_file_does_not_change_and_a_torn_one_is_ignored() {
        let (dir, addr) = (test_support::temp_dir(), "10.0.0.1:7100".parse().unwrap());
        let path = dir.path().join("ADDRESS");
        AddressFile::read(dir.path(), addr).update();
        assert_eq!(fs::read_to_string(&path).unwrap(), "10.0.0.1:7100\n");
        assert_eq!(AddressFile::read(dir.path(), addr).stored, Some(addr));
        fs::write(&path, "10.0.0.1:71").unwrap();
        assert_eq!(AddressFile::read(dir.path(), addr).stored, None);
    }
}
