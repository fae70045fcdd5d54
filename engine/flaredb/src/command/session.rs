//! Per-client state: authentication, protocol version, open transaction and watched keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use engine::{ConnectionInfo, NodeView};

use super::after_commit::AfterCommit;
use crate::acl::DEFAULT;
use crate::command::Spec;
use crate::command::login::Login;
use crate::config::tuning::Tunable;
use crate::database::Database;
use crate::resp::{Args, KeptArgs, Version};
use crate::slots::slot_of;
use crate::state::sentinel::{Audience, Sentinel};
use crate::state::{ClientActivity, ClientEntry, Port, Server};

/// The ID of the sessions of scripts, which are not in the list of clients.
const SCRIPT_ID: u64 = u64::MAX;

/// A client's state.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) addr: SocketAddr,
    /// The core that holds the connection.
    pub(crate) shard: usize,
    pub(crate) activity: Arc<ClientActivity>,
    pub(crate) version: Version,
    pub(super) login: Login,
    pub(crate) name: Vec<u8>,
    /// Reads may be answered by a replica that does not lead.
    pub(crate) read_only: bool,
    /// The choice of FLARE.ORDER, if the client has sent it.
    pub(super) order_per_key: Option<bool>,
    pub(crate) port: Port,
    /// Whether the client sees the cluster as one server, as on all ports but the cluster port.
    pub(crate) standalone: bool,
    /// Whether the next INFO is the ready check of ioredis on the standalone port.
    pub(super) awaits_ready_check: bool,
    /// Whether it may use other databases than 0: on the standalone port, and in its scripts.
    pub(crate) has_databases: bool,
    database: Database,
    /// What the EXEC that was just encoded leaves to do if it commits.
    pub(crate) after_commit: Option<Box<AfterCommit>>,
    pub(crate) replies: Replies,
    /// The commands queued since MULTI.
    pub(crate) transaction: Option<Box<Transaction>>,
    /// Keys that the next transaction depends on, and their versions.
    pub(crate) watched: Watched,
    /// The last result of [`Session::next_seed`].
    seed: u64,
    server: Arc<Server>,
}

/// The mode of CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    On,
    Off,
    /// The current command is CLIENT REPLY SKIP.
    SkipNext,
    /// The current command follows it.
    Skip,
}

impl Replies {
    /// Returns the mode of the next command.
    pub(crate) fn next(self) -> Self {
        match self {
            Self::SkipNext => Self::Skip,
            Self::Skip => Self::On,
            lasting => lasting,
        }
    }
}

/// The slots of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Span {
    #[default]
    None,
    One(u16),
    Many,
}

impl Span {
    pub(crate) fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, span) | (span, Self::None) => span,
            _ if self == other => self,
            _ => Self::Many,
        }
    }

    /// The only slot.
    pub(crate) fn slot(self) -> Option<u16> {
        if let Self::One(slot) = self { Some(slot) } else { None }
    }
}

/// Watched keys, each with its version at its first WATCH.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    pub(crate) span: Span,
    pub(crate) versions: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Their approximate size in a log entry, in bytes.
    pub(crate) bytes: usize,
    /// A WATCH was refused, and the client has sent the current input without knowing that.
    pub(crate) is_refused: bool,
}

impl Watched {
    /// The overhead of a key in addition to its own bytes.
    pub(crate) const KEY_OVERHEAD: usize = 16;

    pub(crate) fn add(&mut self, key: Vec<u8>, version: Vec<u8>) {
        let bytes = key.len() + Self::KEY_OVERHEAD;
        self.span = self.span.join(Span::One(slot_of(&key)));
        if let Entry::Vacant(place) = self.versions.entry(key) {
            place.insert(version);
            self.bytes += bytes;
        }
    }
}

/// An open transaction.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The slots of its keys, including the watched ones.
    pub(crate) span: Span,
    pub(crate) steps: Vec<Queued>,
    /// How many bytes the steps have.
    pub(crate) bytes: usize,
    pub(crate) arguments: usize,
    /// Whether a command was refused, so that EXEC does nothing.
    pub(crate) failed: bool,
    /// The database of the last queued SELECT.
    pub(crate) database: Option<Database>,
    /// The user's permissions have changed since MULTI.
    needs_check: bool,
    /// The commands of the first steps, if the user is restricted.
    kept: Vec<(&'static Spec, KeptArgs)>,
    kept_bytes: usize,
}

impl Transaction {
    /// The size of its encoded commands.
    pub(crate) const BYTES_MAX: usize = crate::resp::parser::COMMAND_BYTES_MAX;
    /// Their arguments. This bounds the work of commands that are not metered.
    pub(crate) const ARGUMENTS_MAX: usize = 4 << 20;

    pub(super) fn new(span: Span) -> Self {
        Self { span, ..Self::default() }
    }

    /// Keeps the command that may become the next step, so that EXEC can check it again.
    pub(crate) fn keep(&mut self, spec: &'static Spec, args: &Args<'_>) {
        self.drop_unqueued();
        if self.kept.len() == self.steps.len() && self.kept_bytes < 2 * Self::BYTES_MAX {
            let args = args.keep();
            self.kept_bytes += args.size();
            self.kept.push((spec, args));
        }
    }

    pub(super) fn note_new_users(&mut self, has_other_permissions: bool) {
        self.needs_check |= has_other_permissions;
        // The next step may be queued without a call of `keep`.
        self.drop_unqueued();
    }

    /// Drops the last kept command if it has not become a step.
    fn drop_unqueued(&mut self) {
        let unqueued = self.kept.drain(self.steps.len().min(self.kept.len())..);
        self.kept_bytes -= unqueued.map(|(_, args)| args.size()).sum::<usize>();
    }

    pub(crate) fn needs_check(&self) -> bool {
        self.needs_check && !self.failed
    }

    /// Returns the command of each step, if all were kept.
    pub(crate) fn kept(&self) -> Option<&[(&'static Spec, KeptArgs)]> {
        self.kept.get(..self.steps.len())
    }
}

/// A queued command of a transaction.
#[derive(Debug)]
pub(crate) enum Queued {
    /// A step for the group of its keys, see [`crate::kv::entry::Step`].
    Step(Vec<u8>),
    /// The step of an HSCAN with NOVALUES.
    Names(Vec<u8>),
    /// A command about the connection, the server or the keyspace. It runs at EXEC.
    Command(&'static Spec, KeptArgs),
}

impl Session {
    /// A new client, which is put on the list of clients until it is dropped.
    pub(crate) fn new(info: ConnectionInfo, server: Arc<Server>) -> Self {
        let ConnectionInfo { id, peer: addr, shard } = info;
        let mut session = Self::unlisted(id, addr, shard, server);
        session.server.clients().insert(id, session.new_entry(DEFAULT));
        session.log_out();
        session
    }

    pub(super) fn new_entry(&self, user: &[u8]) -> ClientEntry {
        ClientEntry {
            addr: self.addr,
            name: String::new(),
            lib_name: String::new(),
            lib_ver: String::new(),
            resp: 2,
            since: Instant::now(),
            activity: Arc::clone(&self.activity),
            stats: Arc::default(),
            inbox: Default::default(),
            port: self.port,
            database: self.database,
            known: false,
            user: user.to_vec(),
            waker: None,
        }
    }

    /// The session in which a script's commands run.
    pub(crate) fn for_script(server: Arc<Server>, seed: u64) -> Self {
        let addr = SocketAddr::from(([0, 0, 0, 0], 0));
        let mut session = Self::unlisted(SCRIPT_ID, addr, 0, server);
        session.seed = seed;
        session
    }

    fn unlisted(id: u64, addr: SocketAddr, shard: usize, server: Arc<Server>) -> Self {
        Self {
            id,
            addr,
            shard,
            activity: Arc::default(),
            version: Version::Two,
            login: Login::default(),
            name: Vec::new(),
            read_only: false,
            order_per_key: None,
            port: Port::Cluster,
            standalone: false,
            awaits_ready_check: false,
            has_databases: false,
            database: Database::DEFAULT,
            after_commit: None,
            replies: Replies::On,
            transaction: None,
            watched: Watched::default(),
            seed: id,
            server,
        }
    }

    /// A seed for a random command. Commands that arrive together get different ones.
    pub(crate) fn next_seed(&mut self, micros: u64) -> u64 {
        self.seed = crate::kv::hash(self.seed, &micros.to_le_bytes());
        self.seed
    }

    /// The database of the next command.
    #[inline]
    pub(crate) fn database(&self) -> Database {
        self.transaction.as_ref().and_then(|open| open.database).unwrap_or(self.database)
    }

    /// Whether pipelined commands on different keys may take effect in any order.
    pub(crate) fn orders_per_key(&self) -> bool {
        self.order_per_key.unwrap_or_else(|| self.server().tuning().get(Tunable::OrderPerKey) == 1)
    }

    /// Whether the client has sent FLARE.STOREDKEYS, as a restore does.
    pub(crate) fn has_stored_keys(&self) -> bool {
        self.database == Database::ALL
    }

    pub(crate) fn select(&mut self, database: Database) {
        if std::mem::replace(&mut self.database, database) != database && self.id != SCRIPT_ID {
            self.note(|entry| entry.database = database);
        }
    }

    /// Publishes the state of the connection after the command with this number.
    pub(crate) fn publish_activity(&self, command: u16, unix_ms: u64) {
        let (activity, transaction) = (&self.activity, self.transaction.as_ref());
        activity.active_at.set(unix_ms / 1000);
        activity.command.set(command.into());
        activity.multi_commands.set(transaction.map_or(0, |open| open.steps.len() as u64 + 1));
        activity.multi_bytes.set(transaction.map_or(0, |open| open.bytes as u64));
        activity.watched_keys.set(self.watched.versions.len() as u64);
    }

    /// The state that the connections of this node share.
    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    /// Returns the roles of the nodes, with the addresses at which this client reaches them.
    pub(crate) fn sentinel<'a>(&'a self, view: &'a NodeView) -> Sentinel<'a> {
        let audience = self.server.clients().get(&self.id).map(ClientEntry::audience);
        Sentinel::new(
            &self.server,
            view,
            audience.unwrap_or(Audience { port: self.port, ip: None }),
        )
    }

    /// The listen address of the port that the client connected to.
    pub(crate) fn listen_addr(&self, view: &NodeView) -> Option<SocketAddr> {
        self.server.listen_addr(view, self.port)
    }

    /// Changes the client's line in the list of clients.
    pub(crate) fn note(&self, change: impl FnOnce(&mut ClientEntry)) {
        if let Some(entry) = self.server.clients().get_mut(&self.id) {
            change(entry);
        }
    }

    /// Changes the version of the protocol.
    pub(crate) fn set_version(&mut self, version: Version) {
        self.version = version;
        self.note(|entry| entry.resp = version.number());
    }

    /// Forgets everything, as RESET does.
    pub(crate) fn reset(&mut self) {
        self.name.clear();
        self.order_per_key = None;
        (self.read_only, self.replies) = (false, Replies::On);
        self.transaction = None;
        self.watched = Watched::default();
        self.note(|entry| entry.name.clear());
        self.set_version(Version::Two);
        self.select(Database::DEFAULT);
        self.log_out();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.id != SCRIPT_ID {
            self.server.clients().remove(&self.id);
        }
    }
}

/// Whether the address is on this machine.
pub(crate) fn is_local(addr: SocketAddr) -> bool {
    match addr.ip() {
        IpAddr::V4(ip) => ip.is_loopback(),
        IpAddr::V6(ip) => {
            ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|ip| ip.is_loopback())
        }
    }
}
