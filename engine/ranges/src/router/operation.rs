//! The encoded requests of clients, and their results.

use std::sync::Arc;

use bytes::Bytes;
use engine::{NodeId, NodeView, RequestError};
use serde::{Deserialize, Serialize};

use super::{Cut, FailedItem, Source, Submission, Waiting};
use crate::bounds::KeyRange;
use crate::error::{Error, Failure};
use crate::request_id::RequestId;
use crate::spans::Order;
use crate::wire::{Class, Single, Step};

/// An encoded request of a client.
#[derive(Debug)]
pub(crate) enum Operation {
    Single(OwnedSingle, Class),
    /// All steps are commands, or all are queries.
    Steps {
        steps: Vec<Step>,
        id: Option<RequestId>,
        class: Class,
    },
    Scan(Box<Scan>),
    Clear(Box<KeyRange>),
    /// Steps on a snapshot, or a closure's steps on one key. Their changes are discarded.
    Read(Box<(Source, Vec<Step>, Class)>),
    Closure(Box<Submission>),
    Snapshot {
        life_ms: u64,
    },
    Waiting(Box<Waiting>),
    Failures(Box<KeyRange>),
    /// The key and the name of a failed command.
    Discard(Box<(Bytes, Bytes)>),
}

/// A [`Single`] in one allocation.
#[derive(Debug)]
pub(crate) struct OwnedSingle {
    /// The key, followed by the input.
    bytes: Vec<u8>,
    key_bytes: u32,
    is_command: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) range: KeyRange,
    pub(crate) query: Bytes,
    pub(crate) limit: usize,
    pub(crate) class: Class,
    /// It belongs to [`Client::scan_all`](crate::Client::scan_all). Only then may it descend.
    pub(crate) is_streamed: bool,
    pub(crate) order: Order,
    pub(crate) source: Source,
}

impl OwnedSingle {
    pub(crate) fn new(bytes: Vec<u8>, key_bytes: u32, is_command: bool) -> Self {
        Self { bytes, key_bytes, is_command }
    }

    #[inline]
    pub(super) fn borrow(&self) -> Single<'_> {
        let (key, input) = self.bytes.split_at(self.key_bytes as usize);
        Single { key, is_command: self.is_command, input }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn into_steps(self) -> Vec<Step> {
        let (kind, mut input) = (self.borrow().kind(), Bytes::from(self.bytes));
        vec![Step { position: 0, key: input.split_to(self.key_bytes as usize), kind, input }]
    }
}

impl Operation {
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Single(single, _) => single.is_command,
            Self::Steps { steps, .. } => steps.iter().any(Step::is_command),
            Self::Closure(submission) => submission.claims.has_commands(),
            Self::Scan(_) | Self::Read(_) | Self::Snapshot { .. } | Self::Failures(_) => false,
            Self::Waiting(waiting) => waiting.step.is_command(),
            Self::Clear(_) | Self::Discard(_) => true,
        }
    }

    /// Returns one of its keys.
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Single(single, _) => single.borrow().key,
            Self::Steps { steps, .. } => steps.first().map_or(&[], |step| &step.key),
            Self::Scan(scan) => scan.range.start(),
            Self::Clear(range) | Self::Failures(range) => range.start(),
            Self::Waiting(waiting) => &waiting.step.key,
            Self::Discard(failed) => &failed.0,
            Self::Read(read) => read.1.first().map_or(&[], |step| &step.key),
            Self::Closure(submission) => submission.claims.first().map_or(&[], |it| it.key()),
            Self::Snapshot { .. } => &[],
        }
    }

    /// Returns the class of its commands and queries.
    #[inline]
    pub(crate) fn class(&self) -> Class {
        match self {
            Self::Single(_, class) | Self::Steps { class, .. } => *class,
            Self::Scan(scan) => scan.class,
            Self::Read(read) => read.2,
            Self::Closure(submission) => submission.class,
            Self::Waiting(waiting) => waiting.class,
            Self::Clear(_) | Self::Snapshot { .. } | Self::Failures(_) | Self::Discard(_) => {
                Class::INTERNAL
            }
        }
    }

    /// Fails if any node is known to lack its version, because keys can move to every node.
    #[inline]
    pub(super) fn check_version(&self, view: &NodeView) -> Result<(), Failure> {
        let class @ Class { version: needed, .. } = self.class();
        if class.is_named() && view.has_old_peers() {
            let cause = "this node has just learned that another runs release 0.1.4; retry";
            return Err(Failure::TooNew(cause.to_owned()));
        }
        if needed <= view.lowest_peer_command_version() {
            return Ok(());
        }
        match oldest_peer(view).filter(|(version, _)| *version < needed) {
            Some((_, node)) => Err(Failure::TooNew(RequestError::TooNew { node }.to_string())),
            None => Ok(()),
        }
    }
}

/// The encoded replies of an operation.
#[derive(Debug)]
pub(crate) enum Output {
    /// The usual case of `Replies`, which needs no allocation.
    Reply(Bytes),
    Replies(Vec<Bytes>),
    Page(Box<EncodedPage>),
    /// An earlier closure with the same ID had this result.
    Recorded(Vec<Bytes>),
    /// A closure's read of this key, or its scan from there, no longer holds.
    Stale(Bytes),
    Snapshot(Arc<Cut>),
    Failures(Vec<FailedItem>),
}

/// The keys of a scan with their replies, and the keys that it has not reached.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EncodedPage {
    pub(crate) items: Vec<(Bytes, Bytes)>,
    pub(crate) rest: Option<KeyRange>,
    /// For a streamed scan: a key between the items and the rest that could not be read.
    pub(crate) failed: Option<(Bytes, Error<Bytes>)>,
}

impl Output {
    pub(crate) fn replies(&self) -> &[Bytes] {
        match self {
            Self::Reply(reply) => std::slice::from_ref(reply),
            Self::Replies(replies) => replies,
            _ => &[],
        }
    }
}

/// The result of an operation or a merge.
#[derive(Debug)]
pub struct Completion(Result<Output, Error<Bytes>>);

impl Completion {
    pub(super) fn new(result: Result<Output, Error<Bytes>>) -> Self {
        Self(result)
    }

    /// For work that has no replies.
    pub(super) fn empty(result: Result<(), impl Into<Error<Bytes>>>) -> Self {
        Self(result.map(|()| Output::Replies(Vec::new())).map_err(Into::into))
    }

    /// Returns the failure, unless the service has replied or rejected the request.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        match &self.0 {
            Err(Error::Failed(failure)) => Some(failure),
            _ => None,
        }
    }

    pub(crate) fn into_result(self) -> Result<Output, Error<Bytes>> {
        self.0
    }
}

/// Returns the lowest known version of the service on another node, and that node.
pub(super) fn oldest_peer(view: &NodeView) -> Option<(u8, NodeId)> {
    let nodes = view.nodes();
    let peers = nodes.iter().map(|node| node.id).filter(|id| *id != view.node());
    peers.filter_map(|id| Some((view.command_version(id)?, id))).min()
}
