//! The users that a node enforces, its ACL log, and the inputs of the thread that replicates them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use engine::NodeId;

use super::Server;
use crate::acl::Users;
use crate::acl::log::Log;
use crate::acl::replication::{Proposal, Report};
use crate::kv::users::Version;
use crate::sync::lock;

/// The first byte of a node message with a [`Report`] in postcard's format.
pub(crate) const TAG: u8 = 5;

#[derive(Debug)]
pub(crate) enum Input {
    Report(NodeId, Report),
    Proposal(Arc<Proposal>),
    /// A write of the node's copy has ended.
    Stored {
        is_durable: bool,
    },
    Stop,
}

#[derive(Debug)]
pub(super) struct NodeUsers {
    current: Mutex<Arc<Users>>,
    /// How often `current` was replaced.
    epoch: AtomicU64,
    log: Mutex<Log>,
    /// Unset in a server without a node, which has only the default user.
    inputs: OnceLock<Sender<Input>>,
}

impl NodeUsers {
    pub(super) fn new(password: Option<&str>) -> Self {
        let current = Mutex::new(Arc::new(Users::new(password)));
        Self { current, epoch: AtomicU64::new(0), log: Mutex::default(), inputs: OnceLock::new() }
    }
}

impl Server {
    pub(crate) fn users(&self) -> Arc<Users> {
        Arc::clone(&lock(&self.users.current))
    }

    /// Returns a number that changes after [`Server::users`] does.
    #[inline]
    pub(crate) fn users_epoch(&self) -> u64 {
        self.users.epoch.load(Ordering::Acquire)
    }

    /// Replaces the users. Each connection applies them before it does anything else.
    pub(crate) fn set_users(&self, users: Users) {
        let _earlier = std::mem::replace(&mut *lock(&self.users.current), Arc::new(users));
        self.users.epoch.fetch_add(1, Ordering::Release);
        let wakers = Vec::from_iter(self.clients().values().filter_map(|it| it.waker.clone()));
        wakers.iter().for_each(|waker| waker.wake());
    }

    /// Returns the latest version of the user table that a local replica has applied.
    pub(crate) fn applied_users_version(&self) -> Version {
        *lock(&self.ownership.users_version)
    }

    pub(crate) fn acl_log(&self) -> MutexGuard<'_, Log> {
        lock(&self.users.log)
    }

    pub(crate) fn set_user_inputs(&self, inputs: Sender<Input>) {
        let _ = self.users.inputs.set(inputs);
    }

    /// Returns `false` if the thread that replicates the users does not run.
    pub(crate) fn send_user_input(&self, input: Input) -> bool {
        self.users.inputs.get().is_some_and(|inputs| inputs.send(input).is_ok())
    }

    /// Handles a peer's message, without its tag.
    pub(super) fn receive_user_report(&self, from: NodeId, message: &[u8]) {
        match postcard::from_bytes(message) {
            Ok(report) => _ = self.send_user_input(Input::Report(from, report)),
            Err(error) => tracing::debug!(%from, %error, "malformed user report ignored"),
        }
    }
}
