//! Administrative operations with typed results.

use bytes::Bytes;
use net::transfers::SnapshotTransfer;
use raft_core::{ConfChange, GroupId, Index, NodeId, Term};

use super::admin::AdminOp;
use super::admin_wire::AdminRequest;
use super::cut::address_on;
use super::nodes::NodeRecord;
use super::report::{FAULT_KEY, GroupReport, ShardReport};
use super::request::{Op, Outcome, RequestError};
use super::view::NodeView;

/// An [`AdminOp`] whose reply decodes to a `T`.
///
/// Run it with [`Client::admin_step`](crate::Client::admin_step). To use another way of submitting
/// requests, submit [`AdminStep::op`] to [`AdminStep::target`] and pass the outcome to
/// [`AdminStep::decode`]. The step then runs on the node that gets it, and is forced.
///
/// ```
/// use engine::{AdminOp, AdminStep, GroupId};
///
/// let step = AdminStep::generation();
/// assert_eq!(*step.op(), AdminOp::Life);
/// assert_eq!(step.decode(Ok("7".into())), Ok(GroupId(7)));
/// ```
#[derive(Clone, Debug)]
#[must_use = "a step has no effect until it is submitted"]
pub struct AdminStep<T> {
    op: AdminOp,
    parse: fn(Bytes) -> Option<T>,
    recipient: Recipient,
    is_checked: bool,
}

#[derive(Clone, Copy, Debug)]
enum Recipient {
    Local,
    Node(NodeId),
    Leader,
}

/// The reason that [`AdminStep::change`] was refused. [`AdminStep::force`] overrides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnsafeChange {
    /// The leader has no record of this node.
    #[error("node {0} is not in the cluster; add the node first")]
    UnknownNode(NodeId),
    /// Half of the new voters or more do not respond. This is one of them.
    #[error("the new voters would have no quorum, because node {0} does not respond")]
    NoQuorum(NodeId),
}

impl UnsafeChange {
    /// Returns the reply that takes the place of the entry's index.
    pub(crate) fn encode(self) -> Bytes {
        Bytes::from(match self {
            Self::UnknownNode(node) => format!("unknown-node {node}"),
            Self::NoQuorum(node) => format!("no-quorum {node}"),
        })
    }

    fn decode(reply: &[u8]) -> Option<Self> {
        let node = NodeId(text(reply)?.split_once(' ')?.1.parse().ok()?);
        [Self::UnknownNode(node), Self::NoQuorum(node)].into_iter().find(|it| it.encode() == reply)
    }
}

/// The reason an [`AdminStep`] has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminStepError {
    /// The request failed. [`RequestError::Refused`] has the [`AdminError`](crate::AdminError).
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The operation succeeded, but its reply is not of the kind that this step expects.
    #[error("malformed admin reply; it may belong to another operation or version")]
    MalformedReply,
    /// The membership change could make the group unavailable. The state is unchanged.
    #[error("membership change refused: {0}")]
    Unsafe(UnsafeChange),
}

impl<T> AdminStep<T> {
    fn new(op: AdminOp, parse: fn(Bytes) -> Option<T>) -> Self {
        Self { op, parse, recipient: Recipient::Local, is_checked: false }
    }

    /// Runs the step on `node` instead of the local node. It fails with [`RequestError::Stopped`]
    /// if that is not connected or lacks a requested snapshot file, and with
    /// [`RequestError::Uncertain`] if the reply is lost.
    pub fn on(self, node: NodeId) -> Self {
        Self { recipient: Recipient::Node(node), ..self }
    }

    /// Like [`AdminStep::on`], with the group's leader as far as the local node knows it.
    pub fn on_leader(self) -> Self {
        Self { recipient: Recipient::Leader, ..self }
    }

    /// Returns the request that runs the step.
    pub(crate) fn request(&self, group: GroupId, view: &NodeView) -> (GroupId, Op) {
        let node = match self.recipient {
            Recipient::Local => view.node(),
            Recipient::Node(node) => node,
            Recipient::Leader => view.leader(group).unwrap_or(view.node()),
        };
        let (group, op, is_checked) = (self.target(group), self.op.clone(), self.is_checked);
        if node == view.node() && !is_checked {
            return (group, Op::Admin(Box::new(op)));
        }
        let request = AdminRequest { node, group, is_checked, op };
        (address_on(node, group, view), Op::Read(request.encode()))
    }

    /// Returns the operation to submit.
    #[must_use]
    pub fn op(&self) -> &AdminOp {
        &self.op
    }

    /// Returns the group to submit the operation to: `group`, except that operations on the node
    /// table go to the first shard, which keeps it.
    #[must_use]
    pub fn target(&self, group: GroupId) -> GroupId {
        if matches!(self.op, AdminOp::Nodes | AdminOp::Node(_)) { GroupId(0) } else { group }
    }

    /// Converts the outcome of [`AdminStep::op`] to the typed result. Performs no I/O.
    ///
    /// # Errors
    /// [`AdminStepError`] if the request failed or its reply is malformed.
    pub fn decode(&self, outcome: Outcome) -> Result<T, AdminStepError> {
        let reply = outcome?;
        (self.parse)(reply.clone()).ok_or_else(|| {
            UnsafeChange::decode(&reply)
                .map_or(AdminStepError::MalformedReply, AdminStepError::Unsafe)
        })
    }
}

impl AdminStep<GroupReport> {
    /// [`AdminOp::Status`]: returns the status of the local replica.
    pub fn status() -> Self {
        Self::new(AdminOp::Status, |reply| GroupReport::parse(text(&reply)?))
    }
}

impl AdminStep<Option<String>> {
    /// [`AdminOp::Status`]: returns the cause of the replica's
    /// [`Event::Faulted`](crate::Event::Faulted) or of its failed restore, until it is repaired.
    pub fn fault() -> Self {
        Self::new(AdminOp::Status, |reply| {
            Some(text(&reply)?.split_once(FAULT_KEY).map(|(_, cause)| cause.to_owned()))
        })
    }
}

impl AdminStep<Vec<SnapshotTransfer>> {
    /// [`AdminOp::Status`]: returns the replica's part of [`NodeView::transfers`].
    pub fn transfers() -> Self {
        Self::new(AdminOp::Status, |reply| {
            let line = text(&reply)?.split(FAULT_KEY).next()?;
            let group = GroupReport::parse(line)?.group;
            Some(line.split(' ').filter_map(|word| SnapshotTransfer::decode(group, word)).collect())
        })
    }
}

impl AdminStep<ShardReport> {
    /// [`AdminOp::Groups`]: returns the status of the shard that owns the addressed group, which
    /// need not exist.
    pub fn groups() -> Self {
        Self::new(AdminOp::Groups, |reply| ShardReport::parse(text(&reply)?))
    }
}

impl AdminStep<Vec<NodeRecord>> {
    /// [`AdminOp::Nodes`]: returns the node table, including removed nodes. The group is ignored.
    pub fn nodes() -> Self {
        Self::new(AdminOp::Nodes, |reply| NodeRecord::parse_table(text(&reply)?))
    }
}

impl AdminStep<GroupId> {
    /// [`AdminOp::Life`]: returns the ID, including the generation, that the group number has on
    /// this node or would be created with.
    pub fn generation() -> Self {
        Self::new(AdminOp::Life, |reply| number(&reply).map(GroupId))
    }
}

impl AdminStep<Term> {
    /// [`AdminOp::Join`]: creates an empty replica and returns its initial term.
    pub fn join() -> Self {
        Self::new(AdminOp::Join, |reply| number(&reply).map(Term))
    }
}

impl AdminStep<Index> {
    /// [`AdminOp::Change`]: changes the membership and returns the index of the committed entry.
    /// With an `epoch`, it is refused unless that equals [`GroupReport::epoch`]. An
    /// [`UnsafeChange`] is refused too.
    pub fn change(change: ConfChange, epoch: Option<Index>) -> Self {
        Self { is_checked: true, ..Self::indexed(AdminOp::Change { change, epoch }) }
    }

    /// Accepts an [`UnsafeChange`]. The group may then be unavailable until its voters return.
    pub fn force(self) -> Self {
        Self { is_checked: false, ..self }
    }

    /// [`AdminOp::Snapshot`]: starts a snapshot unless one covers `through`, and returns the last
    /// index of the latest snapshot. Repeat the step until that is high enough.
    pub fn snapshot(through: Index) -> Self {
        Self::indexed(AdminOp::Snapshot(through))
    }

    fn indexed(op: AdminOp) -> Self {
        Self::new(op, |reply| number(&reply).map(Index))
    }
}

impl AdminStep<Bytes> {
    /// [`AdminOp::SnapshotPart`]: returns a part of the snapshot file that ends at `index`.
    pub fn snapshot_part(index: Index, offset: u64) -> Self {
        Self::new(AdminOp::SnapshotPart { index, offset }, Some)
    }
}

impl AdminStep<()> {
    /// [`AdminOp::Transfer`]: transfers leadership to another voter.
    pub fn transfer(to: NodeId) -> Self {
        Self::acknowledged(AdminOp::Transfer(to))
    }

    /// [`AdminOp::Create`]: creates the local replica of a new group.
    pub fn create(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self::acknowledged(AdminOp::Create(voters.into_iter().collect()))
    }

    /// [`AdminOp::Drop`]: destroys the local replica, unless a configuration at or after `epoch`
    /// includes this node.
    pub fn drop_replica(epoch: Index) -> Self {
        Self::acknowledged(AdminOp::Drop { epoch, gone: false })
    }

    /// [`AdminOp::Drop`] with `gone`: destroys the group itself. Send it to every node.
    pub fn destroy_group() -> Self {
        Self::acknowledged(AdminOp::Drop { epoch: Index(0), gone: true })
    }

    /// [`AdminOp::Campaign`]: starts an election on the local replica.
    pub fn campaign() -> Self {
        Self::acknowledged(AdminOp::Campaign)
    }

    /// [`AdminOp::Node`]: stores a node record. The group is ignored.
    pub fn set_node(record: NodeRecord) -> Self {
        Self::acknowledged(AdminOp::Node(record))
    }

    /// [`AdminOp::Drain`]: makes the shard give up leadership, or lets it lead again.
    pub fn drain(draining: bool) -> Self {
        Self::acknowledged(AdminOp::Drain(draining))
    }

    fn acknowledged(op: AdminOp) -> Self {
        Self::new(op, |reply| (reply == "ok").then_some(()))
    }
}

fn text(reply: &[u8]) -> Option<&str> {
    std::str::from_utf8(reply).ok().map(str::trim_end)
}

fn number(reply: &[u8]) -> Option<u64> {
    text(reply)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::admin::AdminError;
    use crate::api::view::NodeSpec;

    fn decode<T>(step: AdminStep<T>, reply: &str) -> Result<T, AdminStepError> {
        step.decode(Ok(Bytes::from(reply.to_owned())))
    }

    #[test]
    fn a_failed_request_keeps_its_error() {
        let refused = RequestError::Refused(AdminError::Exists);
        assert_eq!(AdminStep::join().decode(Err(refused)), Err(AdminStepError::Request(refused)));
    }

    #[test]
    fn malformed_replies_are_errors() {
        let errors = [
            decode(AdminStep::status(), "ok").err(),
            decode(AdminStep::groups(), "group=1 leads=").err(),
            decode(AdminStep::nodes(), "ok").err(),
            decode(AdminStep::nodes(), "node=4 peer=nowhere client= version=0 removed=0").err(),
            decode(AdminStep::nodes(), "node=4 peer=[::1]:7 client=x version=0 removed=0").err(),
            decode(AdminStep::generation(), "-1").err(),
            decode(AdminStep::snapshot(Index(1)), "").err(),
            decode(AdminStep::campaign(), "7").err(),
            AdminStep::join().decode(Ok(Bytes::from_static(b"\xff"))).err(),
        ];
        assert_eq!(errors, [Some(AdminStepError::MalformedReply); 9]);
    }

    #[test]
    fn a_node_may_have_no_client_address() {
        let line = "node=4 peer=127.0.0.1:7 client= version=0 removed=0";
        let node = decode(AdminStep::nodes(), line).unwrap().remove(0);
        assert_eq!((node.spec.client_addr, node.removed), (None, false));
    }

    #[test]
    fn lists_skip_the_additions_of_later_versions() {
        let table = "node=4 peer=127.0.0.1:7 client=[::1]:8 version=3 removed=1 zone=a\nlater\n";
        let spec = NodeSpec {
            id: NodeId(4),
            peer_addr: "127.0.0.1:7".parse().unwrap(),
            client_addr: "[::1]:8".parse().ok(),
        };
        let record = NodeRecord { spec, version: 3, removed: true };
        assert_eq!(decode(AdminStep::nodes(), table), Ok(vec![record]));

        let report = GroupReport::inactive(GroupId(3), Term(2), None);
        let shard = decode(AdminStep::groups(), &format!("later\n{report} zone=a\n")).unwrap();
        assert_eq!((shard.groups, shard.draining), (vec![report], false));
    }
}
