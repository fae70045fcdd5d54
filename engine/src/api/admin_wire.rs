//! Administrative operations as requests to a [shard address](super::cut), which reach any node.
//!
//! A request is a list of 64-bit words: the node, 11, the group, 1 if a membership change is
//! checked, the operation and its operands. A node record follows as its line of text.

use bytes::Bytes;
use raft_core::{
    ConfChange, ConfChangeError, ConfStep, GroupId, Index, NodeId, TransferError, Transition,
};

use super::admin::{AdminError, AdminOp};
use super::cut::{put_words, take_words};
use super::nodes::NodeRecord;

/// The requests of cuts have the lower numbers.
pub(super) const KIND: u64 = 11;
const TRANSITIONS: [Transition; 3] =
    [Transition::Auto, Transition::JointAuto, Transition::JointExplicit];
const STEPS: [fn(NodeId) -> ConfStep; 3] =
    [ConfStep::AddVoter, ConfStep::AddLearner, ConfStep::Remove];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdminRequest {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) is_checked: bool,
    pub(crate) op: AdminOp,
}

impl AdminRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_words(&mut out, [self.node.0, KIND, self.group.0, self.is_checked.into()]);
        put_words(&mut out, op_words(&self.op));
        if let AdminOp::Node(record) = &self.op {
            out.extend_from_slice(record.line().as_bytes());
        }
        out.into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let [node, KIND, group, is_checked @ 0..=1, code] = take_words(&mut bytes)? else {
            return None;
        };
        let op = decode_op(code, bytes)?;
        Some(Self { node: NodeId(node), group: GroupId(group), is_checked: is_checked == 1, op })
    }
}

/// Returns the position of `wanted` in a table that has it.
fn number_of<T: PartialEq>(table: impl IntoIterator<Item = T>, wanted: T) -> u64 {
    table.into_iter().take_while(|item| *item != wanted).count() as u64
}

fn op_words(op: &AdminOp) -> Vec<u64> {
    match op {
        AdminOp::Status => vec![1],
        AdminOp::Groups => vec![2],
        AdminOp::Change { change, epoch } => {
            let mut words = vec![3, epoch.is_some().into(), epoch.unwrap_or_default().0];
            if let ConfChange::Steps { steps, transition } = change {
                words.push(number_of(TRANSITIONS, *transition));
                for step in steps {
                    words
                        .extend([number_of(STEPS.map(|it| it(step.node())), *step), step.node().0]);
                }
            }
            words
        }
        AdminOp::Transfer(to) => vec![4, to.0],
        AdminOp::Life => vec![5],
        AdminOp::Create(voters) => [6].into_iter().chain(voters.iter().map(|it| it.0)).collect(),
        AdminOp::Join => vec![7],
        AdminOp::Drop { epoch, gone } => vec![8, epoch.0, (*gone).into()],
        AdminOp::Campaign => vec![9],
        AdminOp::Node(_) => vec![10],
        AdminOp::Nodes => vec![11],
        AdminOp::Drain(is_on) => vec![12, (*is_on).into()],
        AdminOp::Snapshot(through) => vec![13, through.0],
        AdminOp::SnapshotPart { index, offset } => vec![14, index.0, *offset],
    }
}

fn decode_op(code: u64, mut bytes: &[u8]) -> Option<AdminOp> {
    if code == 10 {
        return NodeRecord::parse_table(std::str::from_utf8(bytes).ok()?)?.pop().map(AdminOp::Node);
    }
    let words = (0..bytes.len().div_ceil(8)).map(|_| take_words(&mut bytes).map(|[word]| word));
    Some(match (code, &words.collect::<Option<Vec<_>>>()?[..]) {
        (1, []) => AdminOp::Status,
        (2, []) => AdminOp::Groups,
        (3, [has_epoch, epoch, change @ ..]) => {
            let epoch = (*has_epoch != 0).then_some(Index(*epoch));
            AdminOp::Change { change: decode_change(change)?, epoch }
        }
        (4, &[to]) => AdminOp::Transfer(NodeId(to)),
        (5, []) => AdminOp::Life,
        (6, voters) => AdminOp::Create(voters.iter().copied().map(NodeId).collect()),
        (7, []) => AdminOp::Join,
        (8, &[epoch, gone @ 0..=1]) => AdminOp::Drop { epoch: Index(epoch), gone: gone == 1 },
        (9, []) => AdminOp::Campaign,
        (11, []) => AdminOp::Nodes,
        (12, &[is_on]) => AdminOp::Drain(is_on != 0),
        (13, &[through]) => AdminOp::Snapshot(Index(through)),
        (14, &[index, offset]) => AdminOp::SnapshotPart { index: Index(index), offset },
        _ => return None,
    })
}

fn decode_change(words: &[u64]) -> Option<ConfChange> {
    let [transition, steps @ ..] = words else { return Some(ConfChange::Leave) };
    let step = |pair: &[u64]| Some(STEPS.get(pair[0] as usize)?(NodeId(*pair.get(1)?)));
    let steps = steps.chunks(2).map(step).collect::<Option<_>>()?;
    Some(ConfChange::Steps { steps, transition: *TRANSITIONS.get(*transition as usize)? })
}

impl AdminError {
    /// Returns its number and its operand.
    pub(crate) fn encode(self) -> [u64; 2] {
        use ConfChangeError::{Contradiction, InProgress, NotLeader, Transferring};

        let operand = match self {
            Self::Unwilling(node)
            | Self::NotTaken(node)
            | Self::Change(Contradiction(node) | Transferring { to: node })
            | Self::Change(NotLeader { leader: Some(node) })
            | Self::Transfer(TransferError::NotLeader { leader: Some(node) })
            | Self::Transfer(TransferError::NotAVoter(node)) => node.0,
            Self::Change(InProgress { index }) => index.0,
            _ => 0,
        };
        [number_of(Self::all(operand), self), operand]
    }

    pub(crate) fn decode([number, operand]: [u64; 2]) -> Option<Self> {
        Self::all(operand).nth(number as usize)
    }

    /// Every error, in the order of their numbers. The numbers are sent to peers, and stay.
    fn all(operand: u64) -> impl Iterator<Item = Self> {
        use AdminError::*;
        use ConfChangeError::*;

        let (node, index) = (NodeId(operand), Index(operand));
        let leader = (operand != 0).then_some(node);
        let changes =
            [NotEstablished, Joint, NotJoint, NoVoters, Unchanged, TooManyMembers, Stopped];
        let with_operand = [
            NotLeader { leader },
            InProgress { index },
            Contradiction(node),
            Transferring { to: node },
        ];
        let transfers = [
            TransferError::NotLeader { leader },
            TransferError::NotAVoter(node),
            TransferError::Stopped,
        ];
        [Changed, Exists, Destroyed, Life, Number, Voters, Member, Deleting, NotMade, NoSnapshot]
            .into_iter()
            .chain([OldNews, Unwilling(node), NotTaken(node)])
            .chain(changes.into_iter().chain(with_operand).map(Change))
            .chain(transfers.map(Transfer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cut::encode;

    #[test]
    fn the_format_of_requests_is_stable() {
        let fixtures: [(&[u64], &str); 15] = [
            (&[1], "Status"),
            (&[2], "Groups"),
            (&[3, 0, 0], "Leave, epoch: None"),
            (&[3, 1, 9, 2, 0, 4], "[AddVoter(NodeId(4))], transition: JointExplicit"),
            (&[3, 1, 9, 0, 1, 4, 2, 5], "[AddLearner(NodeId(4)), Remove(NodeId(5))]"),
            (&[4, 2], "Transfer"),
            (&[5], "Life"),
            (&[6, 1, 2], "Create"),
            (&[7], "Join"),
            (&[8, 5, 1], "gone: true"),
            (&[9], "Campaign"),
            (&[11], "Nodes"),
            (&[12, 1], "Drain(true)"),
            (&[13, 5], "Snapshot("),
            (&[14, 5, 6], "offset: 6"),
        ];
        for (words, text) in fixtures {
            let bytes = encode([2, 11, 7, 1].iter().chain(words).copied());
            let request = AdminRequest::decode(&bytes).unwrap();
            assert!(format!("{:?}", request.op).contains(text), "{request:?}");
            assert_eq!((request.node, request.group), (NodeId(2), GroupId(7)));
            assert_eq!(request.encode(), bytes);
            assert_eq!(AdminRequest::decode(&bytes[..bytes.len() - 1]), None);
        }
        let line = b"node=4 peer=127.0.0.1:7 client= version=1 removed=0\n";
        let bytes = [&encode([2, 11, 0, 0, 10])[..], line].concat();
        assert_eq!(AdminRequest::decode(&bytes).unwrap().encode(), bytes);
    }

    #[test]
    fn every_error_has_a_stable_number() {
        for error in AdminError::all(0).chain(AdminError::all(5)) {
            assert_eq!(AdminError::decode(error.encode()), Some(error));
        }
        assert_eq!(AdminError::NotTaken(NodeId(5)).encode(), [12, 5]);
        assert_eq!(AdminError::Transfer(TransferError::Stopped).encode(), [26, 0]);
    }
}
