//! Protocol abstraction of the load generator: encodes operations and counts replies.

use crate::error::BenchError;

use super::checked::Resp;
use super::grpc::Grpc;
use super::nats::Publisher;
use super::prepared::PreparedWire;
use super::waitaof::WaitAof;
use super::{Plan, Workload};

/// An operation of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    /// Write a value under a random key.
    Set,
    /// Read a random key, linearizably where the server can.
    Get,
    /// Write two keys atomically.
    SetPair,
    /// Read two keys atomically. RESP only.
    GetPair,
    /// Increment two counters atomically. RESP only.
    IncrementPair,
    /// Prepend an element to a list. RESP only.
    Lpush,
    /// Add a new member to a set. RESP only.
    Sadd,
    /// Add a new member with a random score to a sorted set. RESP only.
    Zadd,
    /// Increment a counter. RESP only, like the following.
    Increment,
    /// Write ten keys atomically.
    SetTen,
    /// Increment two counters in a script.
    Script,
    /// The same, with one hash tag in both keys.
    TaggedScript,
    /// Write a key, then read it.
    SetGet,
    /// Increment a counter and set its expiry, atomically.
    RateLimit,
}

/// The protocols the load can speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Redis.
    Resp,
    /// Redis, waiting after each batch of writes until a replica has made it durable.
    RespWaitAof,
    /// etcd's gRPC, natively.
    Etcd,
    /// JetStream publishes with acknowledgements. Writes only.
    Nats,
}

/// What a look at received bytes gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// Bytes that are done with.
    pub(crate) consumed: usize,
    /// Operations answered, including those that failed.
    pub(crate) answers: usize,
    /// One description per operation that got an error or a wrong reply.
    pub(crate) errors: Vec<String>,
}

/// One connection's protocol, without its socket.
pub(crate) trait Wire {
    /// Appends what a new connection says first.
    fn greet(&mut self, out: &mut Vec<u8>);

    /// Appends an operation on its keys.
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>);

    /// Appends what follows the last operation of a batch.
    fn end_batch(&mut self, _out: &mut Vec<u8>) {}

    /// Looks at received bytes; appends to `out` what the protocol itself must answer.
    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError>;
}

/// Returns the protocol of a new connection of the client with this number.
pub(crate) fn wire(dialect: Dialect, plan: &Plan, client: usize) -> Box<dyn Wire> {
    if let Some(prepared) = &plan.prepared {
        return Box::new(PreparedWire::new(prepared.clone(), client, plan.clients));
    }
    let value = vec![b'x'; plan.value_bytes];
    // YCSB D may read a key before its insert has been applied.
    let resp = || Resp::new(&value, plan.workload == Workload::YcsbD, client);
    match dialect {
        Dialect::Resp => Box::new(resp()),
        // In a closed loop, the requests of one client keep the offsets current for all.
        Dialect::RespWaitAof => Box::new(WaitAof::new(resp(), client == 0 || plan.rate.is_some())),
        Dialect::Nats => Box::new(Publisher::new(value)),
        Dialect::Etcd => Box::new(Grpc::new(value)),
    }
}
