//! The procedures that span the nodes of a cluster: creating, splitting, exporting, restoring and
//! recovering a group, and reading a cut. For this workspace's crates. Not part of the API.
//!
//! Each procedure is one `async fn`, which reaches the outside only through the traits below.
//! [`ClusterAdmin`](crate::ClusterAdmin) blocks on it. The agent of `ranges` and the simulator poll
//! it. A procedure keeps two invariants:
//!
//! - Its future may be dropped at any `.await`, and its requests may still arrive after that.
//! - It remembers nothing outside the nodes and the caller's file, so a repeated call continues it.

mod create;
pub(crate) mod cut;
pub(crate) mod error;
mod export;
mod files;
mod progress;
pub(crate) mod rebuilt;
pub(crate) mod recover;
mod reply_size;
mod request;
mod restore;
pub(crate) mod snapshot_file;
mod split;
mod survey;

use std::time::Duration;

use raft_core::{GroupId, NodeId};

pub use self::cut::{CutReading, take_cut};
use self::error::ClusterAdminError;
pub use self::files::{File, Files, LocalFiles};
pub use self::rebuilt::Rebuilt;
pub use self::request::{Request, RequestSummary};
pub use self::snapshot_file::write_snapshot;
pub use self::split::Split;
use crate::api::admin_step::{AdminStep, AdminStepError};
use crate::api::request::{Outcome, RequestError};
use crate::api::seeding::UPLOAD_PART_BYTES;
use crate::api::view::NodeView;

pub(crate) type Result<T = (), E = ClusterAdminError> = std::result::Result<T, E>;

/// Submits requests on one node.
pub trait Transport {
    /// A request in flight. Dropping it does not cancel the request.
    type Pending;

    /// Submits a request without waiting for it.
    fn ask(&self, request: Request) -> Self::Pending;

    /// Returns the outcome of a request, or `None` after `timeout`.
    fn wait(
        &self,
        pending: Self::Pending,
        timeout: Duration,
    ) -> impl Future<Output = Option<Outcome>>;
}

/// The monotonic time of a procedure.
pub trait Clock {
    /// Returns the time since a fixed instant. For an [`Io`], that is when its node began to serve.
    fn now(&self) -> Duration;

    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;
}

/// All that a procedure can use: a node, its clock, and the caller's files.
pub trait Io: Transport + Clock {
    /// The size of an uploaded part. The simulator lowers it, because its files are small.
    const UPLOAD_PART_BYTES: usize = UPLOAD_PART_BYTES;

    /// Returns the node's view of the cluster.
    fn view(&self) -> &NodeView;

    /// Returns the caller's file system.
    fn files(&self) -> &dyn Files;
}

/// Runs procedures. The methods of [`ClusterAdmin`](crate::ClusterAdmin) with the same names state
/// their contracts.
#[derive(Debug)]
pub struct Procedures<'a, I> {
    io: &'a I,
    timeout: Duration,
}

impl<'a, I> Procedures<'a, I> {
    /// A procedure fails after `timeout` without progress.
    pub fn new(io: &'a I, timeout: Duration) -> Self {
        Self { io, timeout }
    }
}

impl<I: Io> Procedures<'_, I> {
    /// Runs a step on `node`.
    pub(crate) async fn run<T>(
        &self,
        node: NodeId,
        group: GroupId,
        step: AdminStep<T>,
    ) -> Result<T> {
        let step = step.on(node);
        let pending = self.io.ask(Request::of_step(&step, group, self.io.view()));
        step.decode(self.outcome(pending).await).map_err(|error| match error {
            AdminStepError::Request(RequestError::Stopped) => ClusterAdminError::Unreachable(node),
            error => ClusterAdminError::Step(node, error),
        })
    }

    /// Returns the error for a replica that does not run, with the cause that its node reports.
    pub(crate) async fn replica_failure(&self, node: NodeId, group: GroupId) -> ClusterAdminError {
        let cause = self.run(node, group, AdminStep::fault()).await.ok().flatten();
        let cause = cause.unwrap_or_else(|| "it does not run".to_owned());
        ClusterAdminError::ReplicaFailed(node, group, cause)
    }
}
