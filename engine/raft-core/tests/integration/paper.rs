//! One test per rule in Diego Ongaro's thesis "Consensus: Bridging Theory and Practice" (2014),
//! chapters 3, 4, 5, 6.2, 6.4 and 9.6, as far as the rule concerns a single server.
//!
//! Not covered here: group-wide properties (`properties`), quorum intersection (the unit tests of
//! `quorum`), the host's tasks (catching up a new server in rounds, 4.2.1; writing and transferring
//! snapshots, 5; client sessions, 6.3), and timing figures (3.9).

mod elections;
mod joint;
mod lease;
mod membership;
mod reads;
mod replication;
mod snapshots;
mod transfer;
