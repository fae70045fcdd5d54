//! The table of rows, in one slice per preset.
//!
//! `results.toml` finds figures by name, so the names must not change.

use super::{KeySet, Route, Row};
use crate::load::{Op, Shape, Workload};
use crate::peers::Peer;

/// Returns a closed-loop row with `clients` clients and pipelines of `depth` operations.
const fn row(name: &'static str, op: Op, clients: usize, depth: usize) -> Row {
    Row::new(name, Shape::closed_loop(Workload::Only(op), clients, depth))
}

pub(crate) const MSET: Row = row("two-group {}", Op::SetPair, 50, 1).keys(KeySet::OwnPairs);
pub(crate) const SERIAL_MSET: Row = MSET.clients(1);
pub(crate) const SERIAL_SET: Row = row("one-group {}", Op::Set, 1, 1);

/// `bench txn --part transactions`
pub(crate) const TRANSACTIONS: [Row; 6] = [
    MSET,
    SERIAL_MSET,
    SERIAL_SET,
    // On Redis, MGET would measure the load generator.
    row("two-group {}", Op::GetPair, 50, 1).keys(KeySet::OwnPairs).skip(&[Peer::Redis, Peer::Etcd]),
    // etcd has no increment.
    row("two-group {}", Op::IncrementPair, 50, 1).keys(KeySet::OwnCounterPairs).skip(&[Peer::Etcd]),
    row("two-group {}, 4 keys", Op::SetPair, 64, 1).keys(KeySet::ContendedPairs),
];

/// `bench txn --part forwarding`. Each row runs both forwarded and directly.
pub(crate) const FORWARDING: [Row; 4] = [
    row("forwarded {}", Op::Get, 50, 1).keys(KeySet::OneLeader),
    row("forwarded {}", Op::Set, 50, 1).keys(KeySet::OneLeader),
    row("forwarded {}", Op::Set, 50, 16).keys(KeySet::OneLeader),
    row("standalone {}, all groups", Op::Set, 50, 16),
];

/// `bench txn --part batches`
pub(crate) const BATCHES: [Row; 11] = [
    row("{}", Op::Set, 50, 16).route(Route::OneNode),
    row("{}", Op::Get, 50, 16).route(Route::OneNode),
    row("{}", Op::Increment, 50, 16).route(Route::OneNode).keys(KeySet::Counters(0)),
    row("{}", Op::SetTen, 50, 1).route(Route::OneNode),
    row("{}", Op::SetPair, 50, 1).route(Route::OneNode).keys(KeySet::OnePair(2)),
    row("{}", Op::Script, 20, 1).route(Route::OneNode).keys(KeySet::OnePair(3)),
    row("{}", Op::TaggedScript, 20, 1).route(Route::OneNode).keys(KeySet::OnePair(3)),
    row("{}", Op::SetGet, 1, 500).route(Route::OneNode),
    row("{}", Op::RateLimit, 1, 500).route(Route::OneNode).keys(KeySet::Counters(1)),
    row("{}", Op::SetPair, 50, 1).route(Route::AllNodes).keys(KeySet::OnePair(2)),
    row("{}", Op::Script, 20, 1).route(Route::AllNodes).keys(KeySet::OnePair(3)),
];

/// `bench types`. The first row is the baseline of the others.
pub(crate) const COLLECTIONS: [Row; 4] = [
    row("{}", Op::Set, 50, 16),
    row("{}", Op::Lpush, 50, 16),
    row("{}", Op::Sadd, 50, 16),
    row("{}", Op::Zadd, 50, 16),
];
