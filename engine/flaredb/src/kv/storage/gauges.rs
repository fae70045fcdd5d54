//! The statistics that a replica publishes after each batch.

use engine::Counter;

/// Statistics of one group's state machine, read by INFO. Sizes are updated once per applied batch.
#[derive(Debug, Default)]
pub struct KvGauges {
    /// Number of keys, including expired keys that have not been removed yet.
    pub keys: Counter,
    /// Number of keys with an expiry.
    pub(crate) keys_with_deadline: Counter,
    /// Bytes of keys, values and the table, including flushed ones that are not freed yet.
    pub bytes: Counter,
    /// Key lookups that found the key, since startup.
    pub(crate) hits: Counter,
    /// Key lookups that did not find the key, since startup.
    pub misses: Counter,
    /// Expired keys removed so far.
    pub(crate) keys_expired: Counter,
    /// The group clock, in Unix milliseconds.
    pub clock: Counter,
}
