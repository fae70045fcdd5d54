//! Reads a group's state with the requests of `flaredb backup`.
//!
//! That command first needs an instant without writes in flight, and would send nothing while other
//! bulk traffic denies it one.

use std::time::Duration;

use engine::{
    ApplyBatch, Bytes, CutReader, CutTransport, GroupId, NodeId, Outcome, RequestError,
    RestoreError, StateMachine,
};
use test_support::resp::{Connection, Value, connect};

use crate::support::cluster::Cluster;

struct Gateway(Connection);

impl CutTransport for Gateway {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        let address = address.0.to_string();
        let words: [&[u8]; 4] = [b"FLARE.ADMIN", b"CUT", address.as_bytes(), &request];
        match self.0.call_exact(&words) {
            Value::Scalar(b'$', reply) => Ok(reply.into()),
            Value::Scalar(b'-', text) if text.starts_with(b"ERR overloaded") => {
                Err(RequestError::Busy { retry_after: Duration::from_millis(20) })
            }
            _ => Err(RequestError::Stopped),
        }
    }
}

/// Counts the bytes of a snapshot, and ignores the log.
struct ByteCount(usize);

impl StateMachine for ByteCount {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while batch.next_entry().is_some() {}
    }

    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}

    fn digest(&self) -> u64 {
        0
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.0 += chunk.len();
        Ok(())
    }
}

/// Reads the replica on `node` through the node `gateway`. Returns the size of its snapshot.
pub(super) fn read_state(
    cluster: &Cluster,
    gateway: usize,
    node: usize,
    group: u64,
) -> Result<usize, String> {
    let status = cluster.replica(node, group).ok_or("no status")?;
    let mut gateway = Gateway(connect(cluster.client(gateway)));
    let source = (NodeId(node as u64), cluster.layout.cores);
    CutReader::read_applied(&mut gateway, source, (status.group, status.applied), ByteCount(0))
        .map(|count| count.0)
        .map_err(|error| error.to_string())
}
