//! Who has what: groups come and go, members change, nodes join and leave, all at run time.
//!
//! [`catalogue`] remembers which replicas a shard has and had, and [`recovery`] reads it at the
//! start; [`lifecycle`] makes and ends them, and [`left_out`] are those that cannot run;
//! [`steps`] carries out what an operator asks for, and [`hearsay`] is what other nodes say;
//! [`nodes`] is the table of nodes, which nodes merge by [`notes`] whenever they meet; [`balance`]
//! spreads leaders.

pub(crate) mod admin;
pub(crate) mod balance;
mod bytes;
pub(crate) mod catalogue;
mod hearsay;
mod hosting;
pub(crate) mod left_out;
mod lifecycle;
pub(crate) mod nodes;
pub(crate) mod notes;
mod records;
pub(crate) mod recovery;
pub(crate) mod report;
mod steps;

pub(crate) use lifecycle::{Ack, Founder, Membership};
