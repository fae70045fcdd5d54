//! A running ChainFire: a member of the group, the store, and the gRPC door.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use raft_core::{NodeId, Role};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::api::Member;
use crate::config::Config;
use crate::connections;
use crate::grpc::{Availability, Router, Shared};
use crate::machine::Machine;
use crate::node::{NodeStatus, RaftNode, StartError};
use crate::store::Command;
use crate::store::command::What;

/// How often somebody looks for leases that have ended, and for what was compacted.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node tries to say who it is.
const REGISTER_INTERVAL: Duration = Duration::from_millis(500);
/// How long calls may go on when a node ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

const NODE_NOT_LISTED: &str =
    "this node is not among the nodes: say which it is, as `node` or --node";

/// A running node. Dropping it leaves it running until its runtime ends.
#[derive(Debug)]
pub struct Server {
    node: RaftNode<Machine>,
    client: SocketAddr,
    availability: watch::Sender<Availability>,
    stop: oneshot::Sender<()>,
    listener_task: JoinHandle<()>,
    tasks: [JoinHandle<()>; 2],
}

impl Server {
    /// Starts a node; returns when it takes calls. Whether there is a leader is another question.
    ///
    /// # Errors
    /// [`StartError`], one sentence. Nothing runs then.
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        let entry = config.own().ok_or(StartError::Config(NODE_NOT_LISTED))?;
        let (client, tls) = (entry.client, config.client_tls()?);
        let bound = |error| StartError::Bind { address: client, error };
        // First: a port that is taken is known before anything runs.
        let listener = connections::listen(client).map_err(bound)?;
        let bytes = Arc::new(AtomicUsize::new(0));
        let shared_bytes = Arc::clone(&bytes);
        let machine = move || Machine::new(Arc::clone(&shared_bytes));
        let node = RaftNode::start(config.node()?, machine).await?;
        let (availability, seen) = watch::channel(Availability::NoLeader);
        let leader_changes = Arc::new(AtomicU64::new(0));
        let shared = Shared {
            node: node.clone(),
            status: node.watch(),
            availability: seen,
            cluster_id: config.cluster_id() as u64,
            member_id: config.node,
            quota_bytes: config.quota_bytes,
            bytes,
            leader_changes: Arc::clone(&leader_changes),
            proposals_failed: AtomicU64::new(0),
        };
        let (stop, stopped) = oneshot::channel();
        let (router, stopped) = (Router(Arc::new(shared)), async move { drop(stopped.await) });
        let scheme = if tls.is_some() { "https" } else { "http" };
        let listener_task = tokio::spawn(connections::serve(listener, tls, router, stopped));
        let me = Member {
            id: config.node,
            name: config.name(),
            peer_urls: vec![format!("http://{}", entry.peer)],
            client_urls: vec![format!("{scheme}://{client}")],
            is_learner: false,
        };
        let maintenance = run_maintenance(node.clone(), availability.clone(), leader_changes);
        let tasks = [tokio::spawn(register_member(node.clone(), me)), tokio::spawn(maintenance)];
        Ok(Self { node, client, availability, stop, listener_task, tasks })
    }

    /// What the node knows about its group.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.node.status()
    }

    /// Where it serves clients.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.client
    }

    /// Until the node has ended, by itself or because it was told to.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut availability = self.availability.subscribe();
        async move {
            // The channel closes as well when nobody is left to say so.
            let _ =
                availability.wait_for(|availability| *availability == Availability::Stopped).await;
        }
    }

    /// Ends the node: leadership is handed over, calls are finished.
    pub async fn shutdown(self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        self.node.shutdown().await;
        self.availability.send_replace(Availability::Stopped);
        // Streams of clients that do not go would go on for ever.
        let _ = self.stop.send(());
        let mut listener_task = self.listener_task;
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut listener_task).await.is_err() {
            listener_task.abort();
        }
    }
}

fn command(what: What) -> Vec<u8> {
    prost::Message::encode_to_vec(&Command { what: Some(what) })
}

/// Tells the group by what name this node goes and where clients reach it, and asks for the vote
/// that it was promised when it was added.
async fn register_member(node: RaftNode<Machine>, me: Member) {
    loop {
        let id = me.id;
        let known = node.read(move |machine| machine.store.members().get(&id).cloned()).await;
        let learner = node.status().members.learners.contains(&NodeId(id));
        match known {
            Ok(known) => {
                // Whether it is to stay a learner was said by who added it.
                let is_learner = known.as_ref().is_some_and(|known| known.is_learner);
                let me = Member { is_learner, ..me.clone() };
                if known.as_ref() != Some(&me) {
                    // Tried again if it fails.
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

/// Ends leases whose time is up, drops what was compacted, and tells how the node is. Every member
/// keeps time, the leader decides.
async fn run_maintenance(
    node: RaftNode<Machine>,
    availability: watch::Sender<Availability>,
    leader_changes: Arc<AtomicU64>,
) {
    let mut led = None;
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let NodeStatus { role, term, leader, stopped, command_version, .. } = node.status();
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
            (machine.overdue(Instant::now(), term), machine.droppable())
        };
        let Ok((overdue, droppable)) = node.local(read).await else {
            availability.send_replace(Availability::Stopped);
            return;
        };
        // A part at a time, so that nobody waits for long.
        while node.local(move |machine| machine.drop_some(droppable)).await == Ok(true) {}
        if role == Role::Leader {
            let mut ends = JoinSet::new();
            for mut expiry in overdue {
                if command_version < 1 {
                    // Some members would pass over it, and might decide otherwise.
                    expiry.heard = 0;
                }
                let node = node.clone();
                // What fails is overdue at the next look as well.
                ends.spawn(async move { drop(node.propose(command(What::Expire(expiry))).await) });
            }
            ends.join_all().await;
        }
    }
}
