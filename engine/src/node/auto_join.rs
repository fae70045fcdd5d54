//! Asks the cluster to add this node, and adds the nodes that ask. See decision 0176.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use net::identity::Survey;
use net::log_limiter::LogLimiter;
use net::{Hello, Tls};
use raft_core::NodeId;

use super::client::Client;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::view::{NodeSpec, NodeView};
use crate::shard::joining;

/// The pause between this node's requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member waits for a node that it has added, before it takes the next request.
const ADD_TIMEOUT: Duration = Duration::from_secs(2);
const QUEUED_REQUESTS_MAX: usize = 16;
/// The number of unlisted node IDs that a founder looks for, and the time to locate them.
const UNLISTED_IDS: usize = 8;
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the addresses of a node that may join.
pub(super) type Locator = Arc<dyn Fn(NodeId) -> Option<NodeSpec> + Send + Sync>;

pub(super) struct AutoJoin {
    locate: Locator,
    tls: Tls,
    /// The handshake has checked the cluster ID and the certificate of each.
    requests: Receiver<Hello>,
    log_limiter: LogLimiter<NodeId>,
}

impl AutoJoin {
    /// Also returns the sender through which the shards pass on join requests.
    pub(super) fn new(
        locate: Locator,
        tls: Option<&Tls>,
    ) -> Result<(Self, SyncSender<Hello>), StartError> {
        let tls = tls.filter(|tls| !tls.is_insecure()).cloned().ok_or(StartError::Config(
            "auto_join must authenticate the nodes that it admits; set a cluster secret or `tls`, \
             without `insecure_peers`",
        ))?;
        let (sender, requests) = mpsc::sync_channel(QUEUED_REQUESTS_MAX);
        Ok((Self { locate, tls, requests, log_limiter: LogLimiter::new() }, sender))
    }

    /// Looks for nodes that have joined this founder's cluster before it lost its disk. Adds them
    /// to the survey and to the configuration.
    pub(super) fn find_unlisted(&self, config: &mut EngineConfig, survey: &mut Survey) {
        let is_unlisted = |id: &NodeId| config.nodes.iter().all(|node| node.id != *id);
        let mut specs = self.locate_all((1..).map(NodeId).filter(is_unlisted).take(UNLISTED_IDS));
        let peers = specs.iter().map(|spec| (spec.id, spec.peer_addr));
        let unlisted = Survey::take((config.cluster_id, config.node), peers, Some(&self.tls), true);
        let members = survey.add_unlisted(unlisted);
        specs.retain(|spec| members.contains(&spec.id));
        config.nodes.append(&mut specs);
        config.nodes.sort_by_key(|node| node.id);
    }

    /// Locates all of `ids` at once, because a lookup of an unknown name can be slow.
    fn locate_all(&self, ids: impl Iterator<Item = NodeId>) -> Vec<NodeSpec> {
        let (sender, located) = mpsc::channel();
        for id in ids {
            let (locate, sender) = (Arc::clone(&self.locate), sender.clone());
            // Sending fails only if the result is too late.
            let run = move || locate(id).filter(|spec| spec.id == id).map(|spec| sender.send(spec));
            if let Err(error) = std::thread::Builder::new().name("locate".into()).spawn(run) {
                tracing::warn!(node = %id, %error, "failed to start a thread to locate a node");
            }
        }
        drop(sender);
        let until = Instant::now() + LOCATE_TIMEOUT;
        let next = || located.recv_timeout(until.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).collect()
    }

    /// Starts a thread that ends after the shards. `own` is the hello of shard 0.
    pub(super) fn start(self, own: Hello, client: Client) -> Result<(), StartError> {
        let builder = std::thread::Builder::new().name("auto-join".into());
        let thread = builder.spawn(move || self.run(&own, &client));
        thread.map(drop).map_err(|error| StartError::Thread(error.to_string()))
    }

    fn run(mut self, own: &Hello, client: &Client) {
        let mut request_at = Instant::now();
        while !has_connected(client.view()) {
            if Instant::now() >= request_at {
                self.request(own, client.view());
                request_at = Instant::now() + REQUEST_INTERVAL;
            }
            match self.requests.recv_timeout(request_at.saturating_duration_since(Instant::now())) {
                Ok(request) => self.handle(&request, own, client),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        // This process never asks again, or it would undo its own removal.
        while let Ok(request) = self.requests.recv() {
            self.handle(&request, own, client);
        }
    }

    fn request(&mut self, own: &Hello, view: &NodeView) {
        let nodes = view.nodes();
        let peers = nodes.iter().filter(|peer| peer.id != own.node).flat_map(|peer| {
            view.addrs_of(peer.id, peer.peer_addr).into_iter().map(move |addr| (peer.id, addr))
        });
        let mut peers = Vec::from_iter(peers);
        let survey = Survey::take((own.cluster_id, own.node), peers.clone(), Some(&self.tls), true);
        peers.retain(|&(peer, _)| {
            joining::should_ask(view.cluster_uuid(), survey.uuid_of(peer)).unwrap_or_else(|cause| {
                if self.log_limiter.allow(peer, &cause, Instant::now()) {
                    tracing::warn!(%peer, "cannot join the cluster of a peer: {cause}");
                }
                false
            })
        });
        net::request_join(own, peers, &self.tls);
    }

    fn handle(&mut self, request: &Hello, own: &Hello, client: &Client) {
        let (view, node) = (client.view(), request.node);
        let is_member = view.node_spec(node).is_some();
        let result = match joining::should_add(request, is_member, own, view.cluster_uuid()) {
            Ok(true) => self.add(node, client),
            Ok(false) => return,
            Err(cause) => Err(cause),
        };
        match result {
            Ok(()) => tracing::info!(%node, "node added at its own request"),
            Err(cause) => {
                if self.log_limiter.allow(node, &cause, Instant::now()) {
                    tracing::warn!(%node, "a node that asks to join has not joined yet: {cause}");
                }
            }
        }
    }

    fn add(&self, node: NodeId, client: &Client) -> Result<(), String> {
        let spec = (self.locate)(node).filter(|spec| spec.id == node);
        let spec = spec.ok_or("its address is unknown; check that its host name resolves")?;
        client.cluster_admin(ADD_TIMEOUT).add_node(&spec).map_err(|error| error.to_string())
    }
}

fn has_connected(view: &NodeView) -> bool {
    let nodes = view.nodes();
    let peers = || nodes.iter().filter(|node| node.id != view.node());
    joining::has_joined(peers().filter(|peer| view.is_connected(peer.id)).count(), peers().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_join_needs_tls() {
        assert!(matches!(AutoJoin::new(Arc::new(|_| None), None), Err(StartError::Config(_))));
    }
}
