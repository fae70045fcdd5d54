//! The channels of Redis Sentinel, on which only the node itself publishes.
//!
//! Sentinel clients take a message on one of them for the word of the server. After
//! `+switch-master`, they connect to the address in the message and send their password there.

/// Sentinel's events, and `replica-reconf-done`, to which go-redis subscribes. A channel is one of
/// these after `+` or `-`.
const EVENTS: &[&str] = &[
    "cmd-link-reconnection",
    "config-update-from",
    "convert-to-slave",
    "dup-sentinel",
    "elected-leader",
    "failover-abort-no-good-slave",
    "failover-abort-not-elected",
    "failover-abort-slave-timeout",
    "failover-detected",
    "failover-end",
    "failover-end-for-timeout",
    "failover-state-reconf-slaves",
    "failover-state-select-slave",
    "failover-state-send-slaveof-noone",
    "failover-state-wait-promotion",
    "fix-slave-config",
    "monitor",
    "new-epoch",
    "odown",
    "promoted-slave",
    "pubsub-link-reconnection",
    "reboot",
    "redirect-to-master",
    "replica-reconf-done",
    "reset-master",
    "role-change",
    "script-child",
    "script-error",
    "script-timeout",
    "sdown",
    "selected-slave",
    "sentinel",
    "sentinel-address-switch",
    "sentinel-address-update",
    "sentinel-invalid-addr",
    "set",
    "slave",
    "slave-reconf-done",
    "slave-reconf-inprog",
    "slave-reconf-sent",
    "slave-reconf-sent-be",
    "slave-reconf-sent-timeout",
    "switch-master",
    "tilt",
    "try-failover",
    "vote-for-leader",
];

/// The channel on which Sentinels find each other, and the events that Sentinel's manual spells
/// without a sign. Lettuce reacts to that spelling.
const UNSIGNED: &[&str] = &[
    "__sentinel__:hello",
    "failover-end",
    "failover-end-for-timeout",
    "fix-slave-config",
    "switch-master",
];

pub(crate) fn is_sentinel_channel(channel: &[u8]) -> bool {
    let (name, known) = match channel {
        [b'+' | b'-', event @ ..] => (event, EVENTS),
        _ => (channel, UNSIGNED),
    };
    known.iter().any(|it| it.as_bytes() == name)
}
