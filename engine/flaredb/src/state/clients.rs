//! What CLIENT LIST knows about each connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use engine::{ConnectionStats, Counter};

/// The values that change with each command. Only the connection writes them.
#[derive(Debug, Default)]
pub(crate) struct ClientActivity {
    /// When it last sent a command, in Unix seconds.
    pub(crate) active_at: Counter,
    pub(crate) commands: Counter,
    /// The number of the last command, and the position of the last subcommand.
    pub(crate) command: Counter,
    pub(crate) subcommand: Counter,
    /// The commands of the open transaction, including MULTI.
    pub(crate) multi_commands: Counter,
    pub(crate) multi_bytes: Counter,
    pub(crate) watched_keys: Counter,
    /// The replies that wait for an outcome or for an earlier reply.
    pub(crate) queued_replies: Counter,
    /// The bytes of these that the engine does not count as output, such as stored values.
    pub(crate) queued_bytes: Counter,
}

/// A client in the list of clients.
#[derive(Clone, Debug)]
pub(crate) struct ClientEntry {
    pub(crate) addr: SocketAddr,
    pub(crate) name: String,
    pub(crate) lib_name: String,
    pub(crate) lib_ver: String,
    pub(crate) resp: i64,
    pub(crate) since: Instant,
    pub(crate) activity: Arc<ClientActivity>,
    pub(crate) stats: Arc<ConnectionStats>,
    pub(crate) inbox: super::pubsub::InboxGauge,
    pub(crate) port: super::Port,
    pub(crate) database: crate::database::Database,
    /// Whether it has logged in, or need not.
    pub(crate) known: bool,
    pub(crate) user: Vec<u8>,
    /// Called when the users change. `None` until the client has sent something.
    pub(crate) waker: Option<engine::ConnectionWaker>,
}

impl ClientEntry {
    /// For how many seconds it has sent nothing, at this second since 1970.
    pub(crate) fn idle(&self, now: u64) -> u64 {
        match self.activity.active_at.read() {
            0 => self.since.elapsed().as_secs(),
            active => now.saturating_sub(active),
        }
    }
}
