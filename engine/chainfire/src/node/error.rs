//! What can go wrong, one enum per operation. Each variant ends with its effect.

use std::io;
use std::path::PathBuf;

use net::TlsError;
use raft_core::NodeId;

/// Why a command has no reply, and whether it can have had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Nobody led, or the leader was overloaded, for as long as a request may wait. Certainly not
    /// applied.
    #[error("no leader took the command in time; try again")]
    NotTaken,
    /// This node holds as many commands as it may that nobody has taken yet. Certainly not applied.
    #[error("too many commands wait for a leader to take them; try again later")]
    Overloaded,
    /// The command is larger than an entry may be. Certainly not applied.
    #[error("the command is larger than an entry may be")]
    TooLarge,
    /// This node has stopped before the command was in a log. Certainly not applied.
    #[error("this node has stopped")]
    Stopped,
    /// The command is in a log, or may be, and its fate could not be learned. **May have been
    /// applied**, or may still be.
    #[error("the fate of the command could not be learned; it may have been applied")]
    Uncertain,
}

impl WriteError {
    /// Whether the command may have been applied, now or later.
    #[must_use]
    pub const fn may_have_been_applied(self) -> bool {
        matches!(self, Self::Uncertain)
    }
}

/// Why a read has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its leadership in time. State unchanged.
    #[error("no leader answered in time; try again")]
    NotConfirmed,
    /// This node has stopped. State unchanged.
    #[error("this node has stopped")]
    Stopped,
    /// What was to look has panicked. The node goes on; what was changed up to there stays.
    #[error("what was to look at the state machine has panicked")]
    Panicked,
}

/// Why the members were not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The group refuses the change. State unchanged.
    #[error(transparent)]
    Refused(#[from] ChangeRefusal),
    /// As for a command: the variant says whether the change can have happened.
    #[error(transparent)]
    Failed(#[from] WriteError),
}

/// Why a group refuses a change of its members. State unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum ChangeRefusal {
    /// It is already as wished. State unchanged.
    #[error("the members are already so")]
    Unchanged = 1,
    /// Only a member can be promoted. State unchanged.
    #[error("there is no such member")]
    NotAMember = 2,
    /// A learner that lacks much of the log would hold up the group as a voter. State unchanged.
    #[error("the learner has not caught up yet; try again later")]
    Behind = 3,
    /// No voter would be left. State unchanged.
    #[error("the last voter cannot be removed")]
    LastVoter = 4,
    /// The group would have too many members. State unchanged.
    #[error("the group has as many members as it can have")]
    TooMany = 5,
}

impl ChangeRefusal {
    pub(crate) fn from_u8(byte: u8) -> Option<Self> {
        let all = [Self::Unchanged, Self::NotAMember, Self::Behind, Self::LastVoter, Self::TooMany];
        all.into_iter().find(|refusal| *refusal as u8 == byte)
    }
}

/// Why leadership was not handed over. This node goes on as before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can hand over. State unchanged.
    #[error("this node does not lead")]
    NotLeader,
    /// Only another voter can take over. State unchanged.
    #[error("node {0} is no other voter")]
    NotAVoter(NodeId),
    /// The other one has not taken over within an election timeout. State unchanged.
    #[error("node {0} did not take over in time")]
    Aborted(NodeId),
    /// This node has stopped. State unchanged.
    #[error("this node has stopped")]
    Stopped,
}

impl From<raft_core::TransferError> for TransferError {
    fn from(error: raft_core::TransferError) -> Self {
        match error {
            raft_core::TransferError::NotLeader { .. } => Self::NotLeader,
            raft_core::TransferError::NotAVoter(id) => Self::NotAVoter(id),
            raft_core::TransferError::Stopped => Self::Stopped,
        }
    }
}

/// Why a node does not start. Nothing was served; what was already durable is untouched.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings contradict each other.
    #[error("configuration: {0}")]
    Config(&'static str),
    /// The files for TLS between nodes cannot be used.
    #[error("TLS between nodes cannot be used: {0}")]
    Tls(TlsError),
    /// The files for TLS with clients cannot be used.
    #[error("TLS with clients cannot be used: {0}")]
    ClientTls(TlsError),
    /// The data folder cannot be used.
    #[error("the data folder {path} cannot be used: {error}; choose one this user can write to")]
    Folder {
        /// The folder.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The data folder belongs to another node or cluster.
    #[error(
        "the data folder {path} belongs to {found}, but this is {expected}; start with the right \
         folder or an empty one"
    )]
    Foreign {
        /// The folder.
        path: PathBuf,
        /// Whose it is.
        found: String,
        /// Who asked.
        expected: String,
    },
    /// Peers or clients cannot be listened to.
    #[error("cannot listen on {address}: {error}; is another process using the port?")]
    Bind {
        /// Where.
        address: std::net::SocketAddr,
        /// What the system said.
        error: io::Error,
    },
    /// The log cannot be opened.
    #[error("the log cannot be opened: {0}")]
    Log(#[from] wal::uring::DriverError),
    /// The log has lost what was acknowledged, or contradicts itself.
    #[error("the group cannot start from its log: {0}")]
    Group(#[from] raft_core::BootError),
    /// The log begins behind every snapshot that can be read.
    #[error(
        "the log begins at entry {first}, and no snapshot of what was before can be read in \
         {path}; remove this member from its group and add it anew with an empty folder"
    )]
    NoSnapshot {
        /// The first entry of the log.
        first: raft_core::Index,
        /// Where snapshots are.
        path: PathBuf,
    },
    /// The thread of the node cannot be made.
    #[error("the thread of the node cannot be started: {0}")]
    Thread(io::Error),
}
