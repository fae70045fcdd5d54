//! The benchmark suites.

pub(crate) mod catchup;
pub(crate) mod cluster;
pub(crate) mod core;
pub(crate) mod cost;
pub(crate) mod deployed;
pub(crate) mod reshard;
pub(crate) mod scale;
pub(crate) mod shards;
pub(crate) mod transfers;
pub(crate) mod txn;
pub(crate) mod types;
pub(crate) mod wal;
pub(crate) mod ycsb;
