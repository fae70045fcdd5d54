//! Carries the requests of a consistent cut over the client port.

use std::borrow::BorrowMut;
use std::time::Duration;

use bytes::Bytes;
use engine::{CutTransport, GroupId, NodeId, Outcome, RequestError};

use super::remote::{AskError, Cluster};
use crate::resp::reply::Reply;

/// Sends the requests of a cut through one node, and changes the node when that one fails.
pub(crate) struct Gateway<C> {
    /// A [`Cluster`], or a reference to one.
    pub(crate) cluster: C,
    /// The node in use is first.
    pub(crate) nodes: Vec<NodeId>,
}

impl<C: BorrowMut<Cluster>> CutTransport for Gateway<C> {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        let address = address.0.to_string();
        for _ in 0..self.nodes.len() {
            let words = [b"FLARE.ADMIN", &b"CUT"[..], address.as_bytes(), &request];
            match self.cluster.borrow_mut().command(self.nodes[0], &words) {
                Ok(Reply::Bulk(reply)) => return Ok(reply.into()),
                Err(AskError::Refused(text)) if text.starts_with("ERR overloaded") => {
                    return Err(RequestError::Busy { retry_after: Duration::from_millis(1) });
                }
                Err(AskError::Refused(_)) => break,
                _ => self.nodes.rotate_left(1),
            }
        }
        Err(RequestError::Stopped)
    }

    fn for_renewals(&self) -> Option<Box<dyn CutTransport + Send>> {
        let cluster = self.cluster.borrow().with_own_connections();
        Some(Box::new(Gateway { cluster, nodes: self.nodes.clone() }))
    }
}
