//! Changes and inspects the whole cluster, from a thread that may block.

mod backup;
mod blocking;
mod horizons;
mod load;
mod manifest;
mod procedures;
mod range_file;
mod record;
mod replicas;
mod restore;
mod scheduled;
mod split;
mod status;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use engine::{AdminStep, ClusterAdmin, Engine, GroupId, NodeId};

pub use self::backup::Progress;
pub use self::manifest::Manifest;
pub use self::procedures::{AdminIo, AdminProcedures};
pub use self::scheduled::LastBackup;
pub use self::status::{NodeStatus, RangeCheck, RangeStatus, Status};
use super::config::node_spec;
use super::{AdminError, Config};
use crate::bounds::HOME;
use crate::machine::Store;
use crate::registry::Registry;
use crate::service::Service;
use crate::storage::Storage;

type Result<T = (), E = AdminError> = std::result::Result<T, E>;

/// Creates the service's store on a scratch database.
type NewStore = dyn Fn(Arc<dyn Storage>) -> io::Result<Store> + Send + Sync;

/// Administers the whole cluster through one node. Cheap to clone.
///
/// Every call blocks, so it is refused on a shard's thread. It fails after
/// [`Config::admin_timeout_ms`] without progress. After an error or a crash, repeat it on any node.
#[derive(Clone)]
pub struct Admin {
    client: engine::Client,
    config: Arc<Config>,
    timeout: Duration,
    service_name: &'static str,
    service_version: u8,
    new_store: Arc<NewStore>,
    registry: Arc<Registry>,
    is_stopped: Arc<AtomicBool>,
}

impl Admin {
    pub(super) fn new<S: Service>(
        engine: &Engine,
        config: Config,
        service: Arc<S>,
        registry: Arc<Registry>,
        is_stopped: Arc<AtomicBool>,
    ) -> Self {
        let split_bytes = config.placement.split_bytes;
        Self {
            client: engine.client().forwarding(),
            timeout: Duration::from_millis(config.admin_timeout_ms),
            config: Arc::new(config),
            service_name: S::name(),
            service_version: S::VERSION,
            new_store: Arc::new(move |storage| Store::new(service.clone(), storage, split_bytes)),
            registry,
            is_stopped,
        }
    }

    /// Returns an `Admin` whose calls fail after `timeout` without progress.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Adds a node that runs with [`Config::join`], or ends the drain of a member. Ranges with
    /// fewer than [`Config::replicas`] voters get one there. The autopilot balances the others.
    pub fn add_node(&self, node: u64, address: SocketAddr) -> Result {
        self.check_caller()?;
        self.cluster().add_node(&node_spec(node, address))?;
        self.change_record(|record| _ = record.drained.remove(&node))?;
        self.set_draining(node, false)?;
        let lacking_voters = || {
            let groups = self.client.view().groups();
            let lacking = groups.iter().filter(|it| it.replicas.len() < self.config.replicas);
            Vec::from_iter(lacking.map(|group| group.id))
        };
        if lacking_voters().is_empty() {
            return Ok(());
        }
        self.changing(|| {
            let add = |group| self.cluster().change_replicas(group, Some(NodeId(node)), None);
            Ok(lacking_voters().into_iter().try_for_each(add)?)
        })
    }

    /// Moves every replica of a node, which may be down, to the other nodes. It gets no new ones
    /// until it is [added](Self::add_node) again.
    pub fn drain_node(&self, node: u64) -> Result {
        self.changing(|| {
            self.exclude_drained()?;
            self.cluster().drain_node(NodeId(node))?;
            self.change_record(|record| _ = record.drained.insert(node))
        })
    }

    /// Adds node `new`, which runs with [`Config::join`], moves the replicas of `old` to it, and
    /// removes `old`, which may be down.
    pub fn replace_node(&self, old: u64, new: u64, address: SocketAddr) -> Result {
        tracing::warn!("running replace_node({old}, {new}, {address})");
        self.changing(|| {
            self.change_record(|record| _ = record.drained.remove(&new))?;
            self.set_draining(new, false)?;
            self.exclude_drained()?;
            Ok(self.cluster().replace_node(NodeId(old), &node_spec(new, address))?)
        })
    }

    /// Removes a node that has no replicas from the cluster.
    pub fn remove_node(&self, node: u64) -> Result {
        tracing::warn!("running remove_node({node})");
        self.changing(|| {
            // A node that joins by itself under this ID must get replicas. The record changes
            // first, because a node that has removed itself cannot reach it.
            let was_drained = self.retry(|| self.read_record())?.1.drained.contains(&node);
            self.change_record(|record| _ = record.drained.remove(&node))?;
            let removed = self.cluster().remove_node(NodeId(node));
            if removed.is_err() && was_drained {
                self.change_record(|record| _ = record.drained.insert(node))?;
            }
            Ok(removed?)
        })
    }

    /// Keeps the engine from choosing a drained node as the target of another drain.
    fn exclude_drained(&self) -> Result {
        let (_, record) = self.retry(|| self.read_record())?;
        record.drained.iter().try_for_each(|node| self.set_draining(*node, true))
    }

    /// Sets the engine's flag, which ends with the process. So a node that is down needs none.
    fn set_draining(&self, node: u64, is_draining: bool) -> Result {
        let (view, node) = (self.client.view(), NodeId(node));
        self.retry(|| {
            for shard in (0..view.shards_of(node) as u64).filter(|_| view.is_connected(node)) {
                self.step(node, GroupId(shard), AdminStep::drain(is_draining))?;
            }
            Ok(())
        })
    }

    fn cluster(&self) -> ClusterAdmin {
        self.client.cluster_admin(self.timeout)
    }
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admin").field("node", &self.config.node).finish_non_exhaustive()
    }
}

fn group_name(group: GroupId) -> String {
    match group.number() {
        number if number == HOME.number() => format!("the autopilot's group {number}"),
        number => format!("range {number}"),
    }
}

fn unavailable(cause: impl ToString) -> AdminError {
    AdminError::Unavailable(cause.to_string())
}
