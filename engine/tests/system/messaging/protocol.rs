//! A client protocol that forwards its requests, and a blocking client for it.
//!
//! A request is its kind, group, position in the pipeline and payload length, then the payload. A
//! reply is that position, a status and the payload length, then the payload.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use engine::{
    GroupId, NodeSpec, Op, Outcome, PipelineId, Protocol, ProtocolContext, RequestError, Ticket,
};
use test_support::wait::TIMEOUT;

use super::{decode, encode};

pub(crate) const WRITE: u64 = 0;
pub(crate) const READ: u64 = 1;
pub(crate) const LOCAL_READ: u64 = 2;
/// Replies with the numbers of snapshots that the group's shard has taken and installed.
pub(crate) const SNAPSHOTS: u64 = 3;

const OK: u64 = 0;
const REFUSED: u64 = 1;
const UNCERTAIN: u64 = 2;

#[derive(Default)]
pub(crate) struct Server {
    pipeline: PipelineId,
}

impl Protocol for Server {
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>) {
        while input.len() >= 32 && !context.is_full() {
            let [kind, group, position, length] = decode(input);
            if input.len() < 32 + length as usize {
                return;
            }
            let payload = input.split_to(32 + length as usize).freeze().slice(32..);
            if position == 0 {
                self.pipeline = self.pipeline.next();
            }
            let (group, ticket) = (GroupId(group), Ticket(position));
            match kind {
                WRITE => context.forward(group, Op::Write(payload), ticket),
                READ => context.forward(group, Op::Read(payload), ticket),
                LOCAL_READ => context.submit(group, Op::ReadHere(payload), ticket),
                SNAPSHOTS => {
                    let shard = &context.view().shards()[context.view().shard_of(group)];
                    let counts = [shard.snapshots_taken.read(), shard.snapshots_installed.read()];
                    self.on_outcome(ticket, Ok(encode(counts).into()), context);
                }
                other => panic!("unknown request kind {other}"),
            }
        }
    }

    fn on_outcome(&mut self, ticket: Ticket, outcome: Outcome, context: &mut ProtocolContext<'_>) {
        let (status, payload) = match outcome {
            Ok(reply) => (OK, reply),
            Err(RequestError::Uncertain { .. }) => (UNCERTAIN, Bytes::new()),
            Err(error) if error.is_retryable() => (REFUSED, Bytes::new()),
            Err(error) => panic!("unexpected outcome: {error}"),
        };
        context.output().extend(encode([ticket.0, status, payload.len() as u64]));
        context.output().extend_from_slice(&payload);
    }

    fn pipeline(&self) -> Option<PipelineId> {
        Some(self.pipeline)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Ok(Vec<u8>),
    Refused,
    Uncertain,
}

impl Reply {
    pub(crate) fn ok(&self) -> Option<&[u8]> {
        if let Self::Ok(payload) = self { Some(payload) } else { None }
    }
}

pub(crate) struct Connection(TcpStream);

impl Connection {
    pub(crate) fn open(node: &NodeSpec) -> io::Result<Self> {
        let stream = TcpStream::connect(node.client_addr.unwrap())?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self(stream))
    }

    /// Sends pairs of kind and payload as one pipeline. Fails if the connection breaks, and panics
    /// unless each request gets exactly one reply.
    pub(crate) fn call(
        &mut self,
        group: u64,
        requests: &[(u64, Vec<u8>)],
    ) -> io::Result<Vec<Reply>> {
        for (position, (kind, payload)) in (0..).zip(requests) {
            let header = encode([*kind, group, position, payload.len() as u64]);
            self.0.write_all(&[&header[..], payload].concat())?;
        }
        let mut replies = vec![None; requests.len()];
        for _ in requests {
            let [position, status, length] = decode(&self.receive(24)?);
            let reply = match status {
                OK => Reply::Ok(self.receive(length as usize)?),
                REFUSED => Reply::Refused,
                _ => Reply::Uncertain,
            };
            assert_eq!(replies[position as usize].replace(reply), None, "a second outcome");
        }
        Ok(replies.into_iter().flatten().collect())
    }

    fn receive(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).inspect_err(|error| {
            assert_ne!(error.kind(), io::ErrorKind::WouldBlock, "a request has no outcome");
        })?;
        Ok(bytes)
    }
}
