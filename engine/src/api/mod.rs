//! Types shared by every layer and by embedders: settings, requests, errors and traits. No I/O.

pub(crate) mod admin;
pub(crate) mod admin_step;
pub(crate) mod apply_batch;
pub(crate) mod busy;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod cut;
pub(crate) mod error;
pub(crate) mod evaluation;
pub(crate) mod health;
pub(crate) mod limits;
pub(crate) mod log_sync;
pub(crate) mod mailbox;
pub(crate) mod messenger;
pub(crate) mod nodes;
pub(crate) mod panics;
pub(crate) mod protocol;
pub(crate) mod read_progress;
pub(crate) mod reply;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod slice;
pub(crate) mod state_machine;
pub(crate) mod transactions;
pub(crate) mod view;
pub(crate) mod waker;
