//! Cross-slot transactions on three real nodes.

mod limits;
mod soak;
