//! Cross-slot transactions on three real nodes.

mod liveness;
mod once;
mod sessions;
mod soak;
mod watch;
