//! Scripts, collections, blocking commands and pub/sub, on real processes.

mod blocking;
mod differential;
mod import;
mod job_backlog;
mod jobs;
mod long_replies;
mod pubsub;
mod rdb;
mod scripts;
