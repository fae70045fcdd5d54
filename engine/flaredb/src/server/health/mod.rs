//! A node's assessment of the cluster's health: its readiness, log warnings and error causes.

pub(crate) mod causes;
pub(crate) mod readiness;
pub(crate) mod warnings;

use std::fmt::Display;
use std::time::Duration;

use engine::{Client, ClusterHealth};

/// How long to wait for the other nodes' reports. Probes commonly time out after a second.
const REPLY_TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum items named in a message.
const NAMED_MAX: usize = 10;

/// Asks all nodes about their replicas. Blocks.
pub(crate) fn collect(client: &Client) -> ClusterHealth {
    client.health(REPLY_TIMEOUT)
}

/// Formats `group 4`, `groups 4, 5`, or the first few and `and 90 more`.
pub(crate) fn named<T: Display>(noun: &str, items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let first: Vec<_> = items.by_ref().take(NAMED_MAX).map(|item| item.to_string()).collect();
    let text = format!("{noun}{} {}", if first.len() == 1 { "" } else { "s" }, first.join(", "));
    match items.count() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_abbreviated() {
        assert_eq!(named("node", [3]), "node 3");
        assert_eq!(named("group", 1..=12), "groups 1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 2 more");
    }
}
