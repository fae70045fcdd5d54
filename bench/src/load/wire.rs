//! Protocol abstraction of the load generator: encodes operations and counts replies.

use crate::error::BenchError;

use super::Plan;
use super::bank::BankWire;
use super::checked::Resp;
use super::grpc::Grpc;
use super::http::Http;
use super::nats::Publisher;
use super::postgres::{Postgres, Requests};
use super::prepared::PreparedWire;
use super::record_wire::RecordWire;
use super::records::Records;
use super::waitaof::WaitAof;
use super::workload::Workload;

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
    /// Write a new key next to a random one. Only with [`Plan::has_records`], like the following.
    Insert,
    /// Read up to 100 records in key order.
    Scan,
}

impl Op {
    /// Returns its name in tables and figures.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Get => "GET",
            Self::SetPair => "MSET",
            Self::GetPair => "MGET",
            Self::IncrementPair => "MULTI/EXEC",
            Self::Lpush => "LPUSH",
            Self::Sadd => "SADD",
            Self::Zadd => "ZADD",
            Self::Increment => "INCR",
            Self::SetTen => "MSET of 10",
            Self::Script => "script",
            Self::TaggedScript => "script in one slot",
            Self::SetGet => "SET and GET",
            Self::RateLimit => "INCR and EXPIRE",
            Self::Insert => "insert",
            Self::Scan => "scan",
        }
    }
}

/// The protocols of the load generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Redis.
    Resp,
    /// Redis, waiting after each batch of writes until a replica has made it durable.
    RespWaitAof,
    /// etcd's gRPC, natively.
    Etcd,
    /// JetStream publishes with acknowledgements. Writes only.
    Nats,
    /// PostgreSQL's prepared statements. Only records and accounts.
    Postgres,
    /// The HTTP interface of `range-store`. Only records.
    Http,
}

/// The result of decoding received bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// The number of input bytes that were decoded.
    pub(crate) consumed: usize,
    /// Completed operations, including those that failed.
    pub(crate) completed: usize,
    /// One description per operation that got an error or a wrong reply.
    pub(crate) errors: Vec<String>,
}

/// One connection's protocol, without its socket.
pub(crate) trait Wire {
    /// Appends the first bytes of a new connection.
    fn handshake(&mut self, _out: &mut Vec<u8>) {}

    /// Appends an operation on its keys.
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>);

    /// Appends the trailer of a batch.
    fn end_batch(&mut self, _out: &mut Vec<u8>) {}

    /// Decodes replies. Appends protocol-level responses, such as ping acknowledgements, to `out`.
    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError>;
}

/// Returns the protocol of a new connection of the client with this number.
pub(crate) fn wire(protocol: Protocol, plan: &Plan, client: usize) -> Box<dyn Wire> {
    if let Some(prepared) = &plan.prepared {
        return Box::new(PreparedWire::new(prepared.clone(), client, plan.shape.clients));
    }
    if let Some(load) = plan.bank.clone() {
        return match protocol {
            Protocol::Etcd => Box::new(Grpc::with_bank(load)),
            Protocol::Postgres => Box::new(Postgres::new(Requests::Bank(load))),
            _ => Box::new(BankWire(load)),
        };
    }
    let value = vec![b'x'; plan.value_bytes];
    let resp = || Resp::new(&value, client);
    let records = || Records::new(plan.keys.count());
    match protocol {
        Protocol::Resp if plan.has_records => Box::new(RecordWire::new(records())),
        Protocol::Etcd if plan.has_records => Box::new(Grpc::with_records(records())),
        Protocol::Resp => Box::new(resp()),
        // In a closed loop, the requests of one client keep the offsets current for all.
        Protocol::RespWaitAof => {
            Box::new(WaitAof::new(resp(), client == 0 || plan.shape.rate.is_some()))
        }
        Protocol::Nats => Box::new(Publisher::new(value)),
        Protocol::Etcd => Box::new(Grpc::new(value)),
        Protocol::Postgres if plan.shape.workload == Workload::Fill => {
            Box::new(Postgres::new(Requests::NewRecords(records())))
        }
        Protocol::Postgres => Box::new(Postgres::new(Requests::Records(records()))),
        Protocol::Http => Box::new(Http::new(records())),
    }
}
