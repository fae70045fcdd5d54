//! Pub/sub.
