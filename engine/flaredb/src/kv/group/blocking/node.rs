//! Connects the waiter tables of a node's replicas with the blocked clients of all nodes.
//!
//! A message is [`MESSAGE_TAG`] followed by a [`Message`] in the postcard format. Any message may
//! be lost: the next poll replaces a wake-up, and the lease replaces a cancellation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use engine::{ConnectionWaker, GroupId, Messenger, NodeId};
use serde::{Deserialize, Serialize};

use super::table::{WaiterId, WaiterTable};
use crate::kv::format::codec::{put_value, take_value};
use crate::sync::{Striped, lock};

/// The first byte of the node messages about blocked clients.
pub(crate) const MESSAGE_TAG: u8 = 2;
/// The most waiters that one message names.
const WAITERS_PER_MESSAGE: usize = 512;

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// From the replica of this group number to the node of the waiters.
    Wake(u64, Vec<WaiterId>),
    /// In the other direction: these commands have ended.
    Cancel(u64, Vec<WaiterId>),
}

/// The reply that CLIENT UNBLOCK gives to a blocked client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblock {
    Timeout,
    Error,
}

/// What has happened to a blocked client since it last asked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Signals {
    pub(crate) is_woken: bool,
    pub(crate) unblock: Option<Unblock>,
}

#[derive(Debug)]
struct Client {
    waiter: WaiterId,
    waker: ConnectionWaker,
    signals: Signals,
    /// It has found its keys empty, so it counts as blocked.
    is_blocked: bool,
}

pub(super) type SharedTable = Arc<Mutex<WaiterTable>>;

/// The blocked clients and the waiter tables of a node. No lock is held while another is taken.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// By client ID, whose low bits are its core.
    clients: Striped<BTreeMap<u64, Client>>,
    /// By group number. A replica owns its table.
    tables: Mutex<BTreeMap<u64, Weak<Mutex<WaiterTable>>>>,
    messenger: OnceLock<Messenger>,
}

impl Waiters {
    /// Enables messages, which also carry the wake-ups within this node.
    pub(crate) fn connect(&self, messenger: Messenger) {
        let _ = self.messenger.set(messenger);
    }

    /// Handles a message, without its tag.
    pub(crate) fn receive(&self, from: NodeId, message: &[u8]) {
        match take_value(message) {
            Some((Message::Wake(group, waiters), _)) => {
                let ended = self.wake_clients(waiters);
                self.send(from, &ended, |waiters| Message::Cancel(group, waiters));
            }
            Some((Message::Cancel(group, waiters), _)) => {
                let table = lock(&self.tables).get(&group).and_then(Weak::upgrade);
                let Some(table) = table else { return };
                let mut woken = Vec::new();
                waiters.iter().for_each(|waiter| lock(&table).cancel(*waiter, &mut woken));
                self.notify(group, woken);
            }
            None => {}
        }
    }

    /// The number of blocked clients.
    pub(crate) fn blocked_clients(&self) -> usize {
        self.clients.each().map(|all| all.values().filter(|it| it.is_blocked).count()).sum()
    }

    pub(crate) fn is_blocked(&self, client: u64) -> bool {
        self.clients.lock(client).get(&client).is_some_and(|client| client.is_blocked)
    }

    /// Ends the wait of a client. Returns whether it was blocked.
    pub(crate) fn unblock(&self, client: u64, reply: Unblock) -> bool {
        let mut clients = self.clients.lock(client);
        let Some(client) = clients.get_mut(&client).filter(|client| client.is_blocked) else {
            return false;
        };
        (client.signals.unblock, client.is_blocked) = (Some(reply), false);
        client.waker.wake();
        true
    }

    pub(super) fn create_table(&self, group: GroupId) -> SharedTable {
        let table = SharedTable::default();
        lock(&self.tables).insert(group.number(), Arc::downgrade(&table));
        table
    }

    /// Tells the waiters that the table of a group has woken.
    pub(super) fn notify(&self, group: u64, mut woken: Vec<WaiterId>) {
        woken.sort_by_key(|waiter| waiter.node);
        for waiters in woken.chunk_by(|a, b| a.node == b.node) {
            self.send(NodeId(waiters[0].node), waiters, |waiters| Message::Wake(group, waiters));
        }
    }

    /// Returns the waiters whose commands have ended.
    fn wake_clients(&self, mut waiters: Vec<WaiterId>) -> Vec<WaiterId> {
        waiters.retain(|waiter| {
            let mut clients = self.clients.lock(waiter.client);
            let client = clients.get_mut(&waiter.client).filter(|client| client.waiter == *waiter);
            let Some(client) = client else { return true };
            client.signals.is_woken = true;
            client.waker.wake();
            false
        });
        waiters
    }

    fn send(&self, to: NodeId, waiters: &[WaiterId], message: impl Fn(Vec<WaiterId>) -> Message) {
        let Some(messenger) = self.messenger.get() else { return };
        for waiters in waiters.chunks(WAITERS_PER_MESSAGE) {
            let mut bytes = vec![MESSAGE_TAG];
            put_value(&mut bytes, &message(waiters.to_vec()));
            messenger.send(to, bytes.into());
        }
    }
}

/// The replicas with which a waiter may be registered.
#[derive(Clone, Debug)]
pub(crate) struct Registrations {
    id: WaiterId,
    node: Arc<Waiters>,
    /// Group numbers and their leaders.
    polled: Vec<(u64, NodeId)>,
}

impl Registrations {
    pub(crate) fn cancel(&self) {
        for &(group, leader) in &self.polled {
            self.node.send(leader, &[self.id], |waiters| Message::Cancel(group, waiters));
        }
    }
}

/// One blocking command of a local client. Dropping it cancels the command's registrations.
#[derive(Debug)]
pub(crate) struct Waiter {
    registrations: Registrations,
}

impl Waiter {
    pub(crate) fn new(id: WaiterId, waker: ConnectionWaker, node: Arc<Waiters>) -> Self {
        let client = Client { waiter: id, waker, signals: Signals::default(), is_blocked: false };
        node.clients.lock(id.client).insert(id.client, client);
        Self { registrations: Registrations { id, node, polled: Vec::new() } }
    }

    pub(crate) fn id(&self) -> WaiterId {
        self.registrations.id
    }

    pub(crate) fn registrations(&self) -> &Registrations {
        &self.registrations
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<u64, Client>> {
        self.registrations.node.clients.lock(self.id().client)
    }

    pub(crate) fn take_signals(&self) -> Signals {
        let mut clients = self.clients();
        let client = clients.get_mut(&self.registrations.id.client);
        client.map(|client| std::mem::take(&mut client.signals)).unwrap_or_default()
    }

    pub(crate) fn mark_blocked(&self) {
        self.clients().entry(self.registrations.id.client).and_modify(|client| {
            client.is_blocked = client.signals.unblock.is_none();
        });
    }

    pub(crate) fn note_polled(&mut self, group: GroupId, leader: NodeId) {
        if !self.registrations.polled.contains(&(group.number(), leader)) {
            self.registrations.polled.push((group.number(), leader));
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.clients().remove(&self.registrations.id.client);
        self.registrations.cancel();
    }
}
