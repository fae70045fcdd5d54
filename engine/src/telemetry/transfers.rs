//! The progress of snapshot transfers. ChainFire shares the implementation.

pub(crate) use net::transfers::{Progress, TransferTable};
pub use net::{SnapshotTransfer, TransferPhase};
