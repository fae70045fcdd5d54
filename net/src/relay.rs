//! Peer connections through a third node, for two nodes that cannot reach each other.
//!
//! The dialer sends a *relay request* to a peer. After its reply, that peer copies bytes to and
//! from the target's peer port. The two ends then run their usual handshake, TLS included.

use raft_core::NodeId;

use crate::error::Refusal;
use crate::session::{Hello, Peers};

/// Set in the hello that a dialer sends through a relay. It makes an inquiry a relay request.
pub const FEATURE_RELAYED: u32 = 1 << 14;

/// The health checks between two steps, and thus the time limit of each.
const STEP_CHECKS: usize = 3;
/// The consecutive probes after which the direct path is used again.
const PROBES: u8 = 3;

impl Hello {
    /// Returns this node's request to relay its connection `number` to `target`.
    #[must_use]
    pub const fn relay_request(&self, target: NodeId, number: u32) -> Self {
        let inquiry = Self::inquiry(self.cluster_id, self.node);
        Self { incarnation: target.0, shard: number, features: FEATURE_RELAYED, ..inquiry }
    }

    /// Returns the target if this hello is a relay request.
    #[must_use]
    pub fn relay_target(&self) -> Option<NodeId> {
        (self.shards == 0 && self.features & FEATURE_RELAYED != 0)
            .then_some(NodeId(self.incarnation))
    }
}

/// Checks that a relay request comes from a member of this cluster.
///
/// # Errors
/// [`Refusal::Cluster`] or [`Refusal::UnknownNode`].
pub fn validate(request: &Hello, own: &Hello, peers: &Peers) -> Result<(), Refusal> {
    if request.cluster_id != own.cluster_id {
        return Err(Refusal::Cluster { theirs: request.cluster_id, ours: own.cluster_id });
    }
    peers.incarnation(request.node).map(drop).ok_or(Refusal::UnknownNode { node: request.node })
}

/// The state of a connection that this node dials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Path {
    /// Not established. Direct dials continue during the steps.
    #[default]
    Down,
    /// Established without a relay.
    Direct,
    /// Established through a relay.
    Relayed,
}

/// The dialer's next action. Each step cancels the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send a relay request to the node that [`crate::health::Monitor::relay_for`] returns.
    Relay {
        /// The number of earlier steps since the connection was lost.
        attempt: usize,
    },
    /// Send an inquiry directly to the peer, and report a reply to [`PathFinder::probe_succeeded`].
    Probe,
}

/// Decides when a connection goes through a relay, and when it returns to the direct path.
#[derive(Debug, Default)]
pub struct PathFinder {
    path: Path,
    checks: usize,
    successes: u8,
    is_probing: bool,
}

impl PathFinder {
    /// Call it at each health check.
    pub fn check(&mut self, path: Path) -> Option<Step> {
        if path != self.path {
            *self = Self { path, ..Self::default() };
        }
        self.checks += 1;
        match path {
            _ if !self.checks.is_multiple_of(STEP_CHECKS) => None,
            Path::Direct => None,
            Path::Down => Some(Step::Relay { attempt: self.checks / STEP_CHECKS - 1 }),
            Path::Relayed => {
                if std::mem::replace(&mut self.is_probing, true) {
                    self.successes = 0;
                }
                Some(Step::Probe)
            }
        }
    }

    /// Returns whether to close the relayed connection and dial directly.
    pub fn probe_succeeded(&mut self) -> bool {
        self.successes = (self.successes + 1) % PROBES;
        self.is_probing = false;
        self.successes == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_direct_path_returns_after_three_probes_in_a_row() {
        let mut finder = PathFinder::default();
        let steps = Vec::from_iter((0..7).filter_map(|_| finder.check(Path::Down)));
        assert_eq!(steps, [0, 1].map(|attempt| Step::Relay { attempt }));
        let returns = [true, true, false, true, true, true].map(|is_answered| {
            assert_eq!((0..3).find_map(|_| finder.check(Path::Relayed)), Some(Step::Probe));
            is_answered && finder.probe_succeeded()
        });
        assert_eq!(returns, [false, false, false, false, false, true]);
    }

    #[test]
    fn the_bytes_of_a_relay_request_do_not_change() {
        let (request, mut bytes) =
            (Hello::inquiry(9, NodeId(1)).relay_request(NodeId(2), 5), Vec::new());
        crate::encode_hello(&request, &mut bytes);
        assert_eq!(&bytes[16..], [9, 0, 1, 2, 5, 0x4000].map(u64::to_le_bytes).as_flattened());
        assert_eq!(request.relay_target(), Some(NodeId(2)));
    }
}
