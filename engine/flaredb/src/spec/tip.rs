//! Redis's command tips. They tell clients and proxies which nodes get a command, how to combine
//! the replies, and whether a reply can be compared with another.

pub(crate) const VARIES: &str = "nondeterministic_output";
pub(crate) const UNORDERED: &str = "nondeterministic_output_order";
pub(crate) const ALL_NODES: &str = "request_policy:all_nodes";
pub(crate) const ALL_SHARDS: &str = "request_policy:all_shards";
pub(crate) const BY_SLOT: &str = "request_policy:multi_shard";
pub(crate) const SPECIAL_REQUEST: &str = "request_policy:special";
pub(crate) const ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
pub(crate) const ONE_SUCCEEDED: &str = "response_policy:one_succeeded";
pub(crate) const AND: &str = "response_policy:agg_logical_and";
pub(crate) const SUM: &str = "response_policy:agg_sum";
pub(crate) const MIN: &str = "response_policy:agg_min";
pub(crate) const SPECIAL_REPLY: &str = "response_policy:special";
