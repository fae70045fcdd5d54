//! A ChainFire server: a Raft node, the store, the client listener and background tasks.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raft_core::{NodeId, Role};
use server_common::reclaim::Reclaimer;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};

use crate::addresses::Addresses;
use crate::api::Member;
use crate::backup_schedule::BackupSchedule;
use crate::config::Config;
use crate::grpc::{Authenticator, Availability, Router, Shared};
use crate::machine::Machine;
use crate::node::{NodeOptions, NodeStatus, RaftNode, StartError, listen};
use crate::security::ClientPort;
use crate::store::Command;
use crate::store::command::What;
use crate::{compactor, connections, peer_queries, quota, root_user};

/// Interval between lease expiry checks and sweeps of compacted history.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between attempts to register this member.
const REGISTER_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for requests in flight to finish at shutdown, and then for streams to end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running etcd-compatible server. Stop it with [`Server::shutdown`]: dropping it closes the
/// client listener, but leaves the Raft node running until the runtime shuts down.
#[derive(Debug)]
pub struct Server {
    node: RaftNode<Machine>,
    client: SocketAddr,
    /// The size of the store.
    bytes: Arc<AtomicUsize>,
    availability: watch::Sender<Availability>,
    stop: oneshot::Sender<()>,
    listener_task: JoinHandle<()>,
    tasks: Vec<JoinHandle<()>>,
}

impl Server {
    /// Starts a server on the current Tokio runtime. Returns once it accepts client connections,
    /// which may be before a leader is elected.
    ///
    /// # Errors
    /// [`StartError`] if the server could not start. Nothing is left running.
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        crate::values::check(config)?;
        let settings = config.clone();
        let resolved = spawn_blocking(move || Addresses::resolve(&settings)).await;
        let addresses = resolved.map_err(|error| StartError::Thread(error.into()))??;
        let (client, tls) = (addresses.client, config.client_tls()?);
        let root_password = config.root_password()?;
        let is_enabling_auth = Arc::new(AtomicBool::new(root_password.is_some()));
        let client_port = ClientPort::new(config, addresses.listen_client, tls.clone());
        let backups = BackupSchedule::new(config)?.map(Arc::new);
        // Bind first, to detect a port conflict before anything starts.
        let listener = listen(addresses.listen_client).await?;
        let bytes = Arc::new(AtomicUsize::new(0));
        let auth_enabled = Arc::new(AtomicBool::new(false));
        let published = (Arc::clone(&bytes), Arc::clone(&auth_enabled));
        let machine = move || Machine::new(Arc::clone(&published.0), Arc::clone(&published.1));
        let node = RaftNode::start_answering(
            config.node()?,
            NodeOptions {
                listen: Some(addresses.listen_peer),
                host_names: addresses.host_names(),
                ..config.node_options()
            },
            machine,
            peer_queries::answer,
        )
        .await?;
        let diverged = Arc::new(AtomicUsize::new(0));
        let (availability, seen) = watch::channel(Availability::NoLeader);
        let leader_changes = Arc::new(AtomicU64::new(0));
        let shared = Shared {
            node: node.clone(),
            status: node.watch(),
            availability: seen,
            cluster_id: config.cluster_id() as u64,
            member_id: config.node,
            quota_bytes: config.quota_bytes,
            bytes: Arc::clone(&bytes),
            leader_changes: Arc::clone(&leader_changes),
            proposals_failed: AtomicU64::new(0),
            diverged: Arc::clone(&diverged),
            peers: addresses.peer_urls().collect(),
            authenticator: Authenticator::new(auth_enabled, config.token_ttl()),
            client_port,
            is_enabling_auth: Arc::clone(&is_enabling_auth),
            backups: backups.clone(),
            progress_interval: config.progress_interval(),
        };
        shared.security_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        let (stop, stopped) = oneshot::channel();
        let (router, stopped) = (Router::new(shared), async move { drop(stopped.await) });
        let scheme = if tls.is_some() { "https" } else { "http" };
        let listener_task = tokio::spawn(connections::serve(listener, tls, router, stopped));
        let me = Member {
            id: config.node,
            name: config.name(),
            peer_urls: vec![format!("http://{}", addresses.own.peer)],
            client_urls: vec![format!("{scheme}://{}", addresses.own.client)],
            is_learner: false,
        };
        let maintenance = run_maintenance(node.clone(), availability.clone(), leader_changes);
        let mut tasks = vec![
            tokio::spawn(register_member(node.clone(), me)),
            tokio::spawn(maintenance),
            tokio::spawn(quota::warn(Arc::clone(&bytes), config.quota_bytes)),
            tokio::spawn(quota::warn_of_cgroup()),
            tokio::spawn(compactor::run(node.clone(), config.clone())),
            tokio::spawn(peer_queries::sync_lease_timers(node.clone())),
            tokio::spawn(peer_queries::compare_hashes(node.clone(), diverged)),
        ];
        tasks.extend(backups.map(|schedule| tokio::spawn(schedule.run(node.clone()))));
        tasks.extend(root_password.map(|password| {
            tokio::spawn(root_user::enable_auth(node.clone(), password, is_enabling_auth))
        }));
        Ok(Self { node, client, bytes, availability, stop, listener_task, tasks })
    }

    /// Returns this node's latest view of the group.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.node.status()
    }

    /// Returns the advertised client address, with a host name resolved as at startup.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.client
    }

    /// Returns a future that resolves once the node has been shut down, has failed or has been
    /// removed from the cluster.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut availability = self.availability.subscribe();
        async move {
            // A closed channel also means that the node has stopped.
            let _ =
                availability.wait_for(|availability| *availability == Availability::Stopped).await;
        }
    }

    /// Tells the clients to send no more requests, and serves those in flight for up to a second.
    /// Then transfers leadership, stops the node, and waits up to 2 seconds for streams to end.
    pub async fn shutdown(self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        // The waits need timeouts because clients may keep streams open indefinitely.
        let _ = self.stop.send(());
        let mut listener_task = self.listener_task;
        let has_clients = tokio::time::timeout(DRAIN_TIMEOUT, &mut listener_task).await.is_err();
        self.node.shutdown().await;
        self.availability.send_replace(Availability::Stopped);
        if has_clients && tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut listener_task).await.is_err()
        {
            listener_task.abort();
        }
    }
}

/// Starts returning the freed memory of the process, which runs these servers, to the system.
pub(crate) fn reclaim_memory(servers: &[Server]) -> Option<Reclaimer> {
    let sizes = Vec::from_iter(servers.iter().map(|server| Arc::clone(&server.bytes)));
    let nodes = Vec::from_iter(servers.iter().map(|server| server.node.clone()));
    let data_bytes = move || sizes.iter().map(|size| size.load(Ordering::Relaxed) as u64).sum();
    let runtime = tokio::runtime::Handle::current();
    let defragment = move || nodes.iter().for_each(|node| runtime.block_on(defragment(node)));
    Reclaimer::start(data_bytes, defragment)
}

/// Moves the store to new allocations, in steps so that requests are served in between.
async fn defragment(node: &RaftNode<Machine>) {
    let mut pass = None;
    while let Ok(rest @ Some(_)) = node.local(|machine| machine.store.defragment(pass)).await {
        pass = rest;
    }
}

fn command(what: What) -> Vec<u8> {
    prost::Message::encode_to_vec(&Command { what: Some(what) })
}

/// Publishes this member's name and URLs, and requests promotion if it was added as a voter.
async fn register_member(node: RaftNode<Machine>, me: Member) {
    loop {
        let id = me.id;
        let known = node.read(move |machine| machine.store.members().get(&id).cloned()).await;
        let learner = node.status().members.learners.contains(&NodeId(id));
        match known {
            Ok(known) => {
                // Keep the learner flag that `member add` recorded.
                let is_learner = known.as_ref().is_some_and(|known| known.is_learner);
                let me = Member { is_learner, ..me.clone() };
                if known.as_ref() != Some(&me) {
                    // The loop retries on failure.
                    let _ = node.propose(command(What::Introduce(me))).await;
                } else if learner && !is_learner {
                    let _ = node.promote(NodeId(id)).await;
                } else if !node.status().members.voters.is_empty() {
                    return;
                }
            }
            Err(crate::node::ReadError::NotConfirmed) => {}
            Err(_) => return,
        }
        tokio::time::sleep(REGISTER_INTERVAL).await;
    }
}

/// Expires leases, frees compacted history and publishes availability. Every member runs lease
/// timers, but only the leader proposes expiry.
async fn run_maintenance(
    node: RaftNode<Machine>,
    availability: watch::Sender<Availability>,
    leader_changes: Arc<AtomicU64>,
) {
    let mut led = None;
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let NodeStatus { role, term, leader, stopped, .. } = node.status();
        if leader.is_some() && std::mem::replace(&mut led, leader) != leader {
            leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        let now = match leader {
            _ if stopped => Availability::Stopped,
            Some(_) => Availability::HasLeader,
            None => Availability::NoLeader,
        };
        availability.send_if_modified(|before| std::mem::replace(before, now) != now);
        let read = move |machine: &mut Machine| {
            (machine.overdue(Instant::now(), leader.map(|_| term)), machine.droppable())
        };
        let Ok((overdue, droppable)) = node.local(read).await else {
            availability.send_replace(Availability::Stopped);
            return;
        };
        // Sweep in steps, so that requests are served in between.
        while node.local(move |machine| machine.drop_some(droppable)).await == Ok(true) {}
        if role == Role::Leader {
            let mut ends = JoinSet::new();
            for expiry in overdue {
                let node = node.clone();
                // The next check retries a failed expiry.
                ends.spawn(async move { drop(node.propose(command(What::Expire(expiry))).await) });
            }
            ends.join_all().await;
        }
    }
}
