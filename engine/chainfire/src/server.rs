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
use crate::door::{Door, Shared, Standing};
use crate::machine::Machine;
use crate::node::{NodeStatus, RaftNode, StartError};
use crate::store::Command;
use crate::store::command::What;

/// How often somebody looks for leases that have ended, and for what was compacted.
const HOUSE_LOOK: Duration = Duration::from_millis(500);
/// How often a node tries to say who it is.
const INTRODUCE_AGAIN: Duration = Duration::from_millis(500);
/// How long calls may go on when a node ends.
const PATIENCE: Duration = Duration::from_secs(2);

const NOBODY: &str = "this node is not among the nodes: say which it is, as `node` or --node";

/// A running node. Dropping it leaves it running until its runtime ends.
#[derive(Debug)]
pub struct Server {
    node: RaftNode<Machine>,
    client: SocketAddr,
    standing: watch::Sender<Standing>,
    stop: oneshot::Sender<()>,
    door: JoinHandle<()>,
    chores: [JoinHandle<()>; 2],
}

impl Server {
    /// Starts a node; returns when it takes calls. Whether there is a leader is another question.
    ///
    /// # Errors
    /// [`StartError`], one sentence. Nothing runs then.
    pub async fn start(config: &Config) -> Result<Self, StartError> {
        let entry = config.own().ok_or(StartError::Config(NOBODY))?;
        let (client, tls) = (entry.client, config.client_tls()?);
        let bound = |error| StartError::Bind { address: client, error };
        // First: a port that is taken is known before anything runs.
        let listener = connections::listen(client).map_err(bound)?;
        let bytes = Arc::new(AtomicUsize::new(0));
        let shared_bytes = Arc::clone(&bytes);
        let machine = move || Machine::new(Arc::clone(&shared_bytes));
        let node = RaftNode::start(config.node()?, machine).await?;
        let (standing, seen) = watch::channel(Standing::Alone);
        let leader_changes = Arc::new(AtomicU64::new(0));
        let shared = Shared {
            node: node.clone(),
            status: node.watch(),
            standing: seen,
            cluster_id: config.cluster_id() as u64,
            member_id: config.node,
            quota_bytes: config.quota_bytes,
            bytes,
            leader_changes: Arc::clone(&leader_changes),
            failures: AtomicU64::new(0),
        };
        let (stop, stopped) = oneshot::channel();
        let (door, stopped) = (Door(Arc::new(shared)), async move { drop(stopped.await) });
        let scheme = if tls.is_some() { "https" } else { "http" };
        let door = tokio::spawn(connections::serve(listener, tls, door, stopped));
        let me = Member {
            id: config.node,
            name: config.name(),
            peer_urls: vec![format!("http://{}", entry.peer)],
            client_urls: vec![format!("{scheme}://{client}")],
            is_learner: false,
        };
        let house = keep_house(node.clone(), standing.clone(), leader_changes);
        let chores = [tokio::spawn(introduce(node.clone(), me)), tokio::spawn(house)];
        Ok(Self { node, client, standing, stop, door, chores })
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
        let mut standing = self.standing.subscribe();
        async move {
            // The channel closes as well when nobody is left to say so.
            let _ = standing.wait_for(|standing| *standing == Standing::Ended).await;
        }
    }

    /// Ends the node: leadership is handed over, calls are finished.
    pub async fn shutdown(self) {
        self.chores.iter().for_each(JoinHandle::abort);
        self.node.shutdown().await;
        self.standing.send_replace(Standing::Ended);
        // Streams of clients that do not go would go on for ever.
        let _ = self.stop.send(());
        let mut door = self.door;
        if tokio::time::timeout(PATIENCE, &mut door).await.is_err() {
            door.abort();
        }
    }
}

fn command(what: What) -> Vec<u8> {
    prost::Message::encode_to_vec(&Command { what: Some(what) })
}

/// Tells the group by what name this node goes and where clients reach it, and asks for the vote
/// that it was promised when it was added.
async fn introduce(node: RaftNode<Machine>, me: Member) {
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
        tokio::time::sleep(INTRODUCE_AGAIN).await;
    }
}

/// Ends leases whose time is up, drops what was compacted, and tells how the node is. Every member
/// keeps time, the leader decides.
async fn keep_house(
    node: RaftNode<Machine>,
    standing: watch::Sender<Standing>,
    leader_changes: Arc<AtomicU64>,
) {
    let mut led = None;
    loop {
        tokio::time::sleep(HOUSE_LOOK).await;
        let NodeStatus { role, term, leader, stopped, command_version, .. } = node.status();
        if leader.is_some() && std::mem::replace(&mut led, leader) != leader {
            leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        let now = match leader {
            _ if stopped => Standing::Ended,
            Some(_) => Standing::Led,
            None => Standing::Alone,
        };
        standing.send_if_modified(|before| std::mem::replace(before, now) != now);
        let look = move |machine: &mut Machine| {
            (machine.overdue(Instant::now(), term), machine.droppable())
        };
        let Ok((overdue, droppable)) = node.local(look).await else {
            standing.send_replace(Standing::Ended);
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
