//! Takes backups, and restores them into a spare one-node server.

use std::net::SocketAddr;
use std::path::PathBuf;

use tempfile::TempDir;
use test_support::temp_dir;

use super::Snapshot;
use super::client::{Client, Request, ok, snapshot};
use crate::support::chaos::operator::run_at;
use crate::support::cluster::Cluster;
use crate::support::files::read_strings;

/// Keys per MGET, well below the limit of a transaction.
const KEYS_PER_READ: usize = 1000;

pub(crate) struct Backups {
    spare: Cluster,
    client: Client,
    directory: TempDir,
}

impl Backups {
    /// Starts the spare server, which ends with the calling thread.
    pub(crate) fn start() -> Self {
        let spare = Cluster::start_single("spare");
        Self { client: Client::cluster(&[spare.client(1)], 0), spare, directory: temp_dir() }
    }

    /// Runs `flaredb backup` against a node. Returns the file's contents or the command's output.
    pub(crate) fn take(&self, node: SocketAddr) -> Result<Snapshot, String> {
        run_at(node, "backup", &["--timeout=30s", "--replace", self.file().to_str().unwrap()])?;
        Ok(read_strings(&self.file()))
    }

    /// Restores the latest backup, and checks that the spare server then holds exactly `expected`.
    pub(crate) fn assert_restores(&mut self, expected: &Snapshot) {
        assert_eq!(self.client.retry(&Request::command(["FLUSHALL"])), ok());
        run_at(self.spare.client(1), "restore", &[self.file().to_str().unwrap()]).unwrap();
        let count = self.client.retry(&Request::command(["DBSIZE"])).integer();
        assert_eq!(count as usize, expected.len(), "keys after the restore");
        let restored = read_all(&mut self.client, &Vec::from_iter(expected.keys().cloned()));
        for (key, value) in expected {
            assert_eq!(restored.get(key), Some(value), "{key} after the restore");
        }
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("backup.rdb")
    }
}

/// Reads any number of keys that no client is writing.
pub(crate) fn read_all(client: &mut Client, keys: &[String]) -> Snapshot {
    let read = |keys| snapshot(keys, client.retry(&Request::on_keys("MGET", keys)).list());
    keys.chunks(KEYS_PER_READ).flat_map(read).collect()
}
