//! Connects replica repair to the data directory and to the peer connections.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use net::flow::Class;
use raft_core::{GroupId, NodeId};
use wal::{OnCorruption, Recovered, WalConfig};

use super::Host;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::io::identity::Identity;
use crate::io::log::ShardLog;
use crate::io::{incarnations, layout, quarantine};
use crate::shard::CATALOGUE;
use crate::shard::bare::Incarnations;

/// The repair settings and state that the shards of a node share.
#[derive(Clone, Debug)]
pub(crate) struct NodeRepair {
    pub(super) is_automatic: bool,
    pub(super) incarnations: Arc<Incarnations>,
    history_file: incarnations::HistoryFile,
    /// The directory has taken part in a cluster, so a shard without a catalogue has lost it.
    has_met_peers: bool,
    /// The operator has declared the directory's contents valid.
    pub(super) accepts_rollback: bool,
    identity: Identity,
}

impl NodeRepair {
    /// Records this run in the data directory. `previous` is the incarnation of its last run.
    pub(crate) fn open(
        config: &EngineConfig,
        identity: Identity,
        previous: Option<u64>,
        is_automatic: bool,
    ) -> Result<Self, StartError> {
        let mut history = incarnations::load(config, identity.incarnation, is_automatic)?;
        if let Some(previous) = previous {
            history.follow_run(previous);
        }
        let accepts_rollback = incarnations::take_acceptance(config)?;
        if accepts_rollback {
            history.accept_until(identity.incarnation);
        }
        let has_met_peers = history.has_met_peers();
        let (incarnations, history_file) =
            incarnations::begin_run(config, identity.incarnation, history)?;
        let incarnations = Arc::new(incarnations);
        let repair = Self {
            is_automatic,
            incarnations,
            history_file,
            has_met_peers,
            accepts_rollback,
            identity,
        };
        // A lost shard must not create its groups again, and serve them empty.
        if previous.is_some() && !config.join && repair.is_first_start(config)? {
            layout::check_shards_exist(config)?;
        }
        Ok(repair)
    }

    pub(crate) fn is_automatic(&self) -> bool {
        self.is_automatic
    }

    pub(crate) fn accepts_rollback(&self) -> bool {
        self.accepts_rollback
    }

    /// Returns the incarnations of this node and of its peers.
    pub(crate) fn history(&self) -> Arc<dyn net::identity::History> {
        self.incarnations.clone()
    }

    /// Durably records that a shard has no catalogue, and so may have lost replicas.
    pub(super) fn note_missing_catalogue(&self, config: &EngineConfig) -> Result<(), StartError> {
        self.incarnations.note_missing_catalogue();
        self.history_file.wait();
        incarnations::check_loss_is_stored(&config.data, self.identity.incarnation)
    }

    /// Whether a shard without a catalogue is new, and creates the configured groups.
    pub(super) fn is_first_start(&self, config: &EngineConfig) -> Result<bool, StartError> {
        let is_quarantined = quarantine::has_moved_shard(&config.data, self.identity.store)
            .map_err(|error| StartError::Folder { path: config.data.clone(), error })?;
        Ok(!(is_quarantined || self.is_automatic && self.has_met_peers))
    }

    /// Opens the WAL of a shard. With automatic repair, corruption that cannot be attributed to
    /// single groups moves the shard's directory into the quarantine, and an empty WAL is opened.
    pub(super) fn open_wal(
        &self,
        shard: usize,
        config: &EngineConfig,
        mut wal: WalConfig,
    ) -> Result<(ShardLog, Recovered), StartError> {
        if self.is_automatic {
            wal.on_corruption = OnCorruption::Isolate;
        }
        let open = || ShardLog::open(wal.clone(), config.log_sync);
        let failed = |error| StartError::Wal { shard, error };
        let may_quarantine = self.is_automatic && can_rebuild(config);
        let cause = match open() {
            Ok((_, found)) if may_quarantine && found.lost.iter().any(|l| l.group == CATALOGUE) => {
                "the replica catalogue is corrupt".to_owned()
            }
            Err(error) if may_quarantine && quarantine::is_corruption(&error) => {
                // The manual remedy does not apply.
                let text = error.to_string().replace(wal::REJOIN, "");
                text.trim_end_matches(" or ").trim_end_matches([',', ';', ' ']).to_owned()
            }
            opened => return opened.map_err(failed),
        };
        let dir = wal.dir.parent().unwrap_or(&wal.dir);
        let Identity { store, incarnation, .. } = self.identity;
        let moved = quarantine::move_shard(&config.data, dir, store, incarnation);
        let moved = moved.map_err(|error| {
            tracing::error!(shard, %cause, "failed to quarantine a corrupt WAL");
            StartError::Folder { path: dir.to_owned(), error }
        })?;
        tracing::error!(
            shard, %cause, quarantine = %moved.display(),
            "WAL is corrupt and was quarantined; its replicas are rebuilt from their peers"
        );
        open().map_err(failed)
    }

    /// Copies the corrupt segments of the shard in `dir` into the quarantine. Returns the isolated
    /// groups that may now be rebuilt.
    pub(super) fn preserve_corrupt_entries(
        &self,
        config: &EngineConfig,
        dir: &Path,
        recovered: &Recovered,
    ) -> BTreeSet<GroupId> {
        let entries = recovered.lost.iter().filter(|_| self.is_automatic);
        let mut groups: BTreeSet<GroupId> = entries.clone().map(|lost| lost.group).collect();
        for lost in entries {
            let (group, index) = (lost.group, lost.index);
            match quarantine::copy_segment(&config.data, dir, lost, self.identity.incarnation) {
                Ok(copy) => tracing::error!(
                    %group, %index, quarantine = %copy.display(),
                    "an acknowledged entry is corrupt and its segment was quarantined; the \
                     replica does not vote until it is rebuilt from its peers"
                ),
                Err(error) => {
                    groups.remove(&group);
                    tracing::error!(
                        %group, %index, %error,
                        "failed to quarantine the segment of a corrupt entry; the replica stays \
                         stopped. Free disk space and restart the node"
                    );
                }
            }
        }
        groups
    }
}

/// Whether the configuration allows for a group that has a quorum without this node.
fn can_rebuild(config: &EngineConfig) -> bool {
    let most = config.groups.iter().map(|group| group.replicas.len()).max();
    config.join || most.unwrap_or(config.nodes.len()) >= 3
}

impl Host {
    /// Processes a repair message from a peer.
    pub(super) fn receive_repair(&mut self, from: NodeId, bytes: &[u8]) {
        if !self.with_shard(|shard, io| shard.receive_repair(from, bytes, io)) {
            self.metrics.peers_refused.add(1);
            tracing::debug!(%from, "invalid repair message rejected");
        }
    }

    /// Queues the shard's repair messages on the peer connections.
    pub(super) fn flush_repair(&mut self) {
        let peers = &mut self.peers;
        // If a connection is down, its messages are repeated after it is restored.
        self.shard.flush_repair(|to, group, bytes| {
            // No vote or acknowledgement may pass the report of this node's incarnation.
            let class = if group.is_none() { Class::Urgent } else { Class::Requests };
            peers.push_note(to, class, |peer| group.is_none_or(|group| peer.holds(group)), || bytes)
        });
    }
}
