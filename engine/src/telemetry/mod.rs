//! Metrics, events and log rate limiting. The bottom layer.

pub(crate) mod blocking;
pub(crate) mod counter;
pub(crate) mod events;
pub(crate) mod histogram;
pub(crate) mod metrics;
pub(crate) mod timings;
pub(crate) mod wakers;
