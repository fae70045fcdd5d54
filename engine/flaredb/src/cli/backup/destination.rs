//! The operations of backup and restore that an import needs on its target cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::format::FormatOptions;
use super::output::Output;
use super::{BackupError, BackupOptions, Capacity, ConnectOptions};
use super::{dialer_for_all, discover, keys_of, value_bytes_max, write_backup};
use crate::cli::dial::{Dialer, NodeAddress};
use crate::slots::SlotSet;

/// A running cluster. It stays usable if the node that it was discovered from fails.
#[derive(Clone)]
pub(crate) struct Destination {
    options: ConnectOptions,
    dialer: Dialer,
    nodes: Vec<SocketAddr>,
}

impl Destination {
    pub(crate) fn find(options: &ConnectOptions) -> Result<Self, BackupError> {
        let (cluster, _, dialer) = discover(options, dialer_for_all(options)?)?;
        let records = cluster.records().values().filter(|record| !record.removed);
        let others = records.filter_map(|record| record.spec.client_addr);
        let nodes = std::iter::once(options.at.addr).chain(others).collect();
        Ok(Self { options: options.clone(), dialer, nodes })
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Returns the client addresses of the nodes; at least one.
    pub(crate) fn nodes(&self) -> &[SocketAddr] {
        &self.nodes
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.options.timeout
    }

    pub(crate) fn value_bytes_max(&self) -> Result<usize, BackupError> {
        Ok(value_bytes_max(&self.reachable())?)
    }

    /// Counts the keys. The result is zero only if every slot was seen empty.
    pub(crate) fn count_keys(&self) -> Result<u64, BackupError> {
        let (mut cluster, ..) = discover(&self.reachable(), self.dialer.clone())?;
        keys_of(&mut cluster, self.timeout())
    }

    /// Reads the memory limits, as if the keys in the slots `replaced` were deleted. A cluster that
    /// does not reply has none; the next write waits for it.
    pub(crate) fn capacity(&self, replaced: &SlotSet) -> Capacity {
        let Ok((mut cluster, slots, _)) = discover(&self.reachable(), self.dialer.clone()) else {
            return Capacity::default();
        };
        Capacity::read(&mut cluster, slots, &SlotSet::all().difference(replaced))
    }

    /// Writes a backup of the keys to `path`.
    pub(crate) fn save(&self, path: &Path) -> Result<(), BackupError> {
        let output = Output::replacing(path.to_owned());
        let (format, connect) = (FormatOptions::REDIS, self.reachable());
        let options = BackupOptions { output, per_group: false, skip_users: true, format, connect };
        write_backup(&options).map(drop)
    }

    fn reachable(&self) -> ConnectOptions {
        let replies = |at: &&SocketAddr| {
            self.dialer.dial(**at).and_then(|mut node| node.ask(&[b"PING"])).is_ok()
        };
        let addr = *self.nodes.iter().find(replies).unwrap_or(&self.options.at.addr);
        let at = NodeAddress { addr, hostnames: self.dialer.hostnames().to_vec() };
        ConnectOptions { at, ..self.options.clone() }
    }
}
