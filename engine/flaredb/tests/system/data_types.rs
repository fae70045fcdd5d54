//! Scripts, collections, blocking commands and pub/sub, on real processes.

mod blocking;
mod differential;
mod import;
mod pubsub;
mod rdb;
mod scripts;
