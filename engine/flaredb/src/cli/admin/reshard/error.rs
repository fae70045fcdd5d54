//! Errors of the resharding commands.

use std::time::Duration;

use engine::{GROUP_NUMBER_MAX, NodeId};

use crate::cli::admin::goals::GoalError;
use crate::cli::admin::remote::AskError;
use crate::placement::remedy;
use crate::slots::SlotSet;

/// Why a resharding command failed. Groups are identified by number.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReshardError {
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("{}{}", .0, remedy(.0))]
    Goal(#[from] GoalError),
    #[error("cannot merge group {0} into itself; name another group to receive its slots")]
    SameGroup(u64),
    #[error(
        "cannot split group {group}: it owns {slots} slot(s) and a split needs two; to move a \
         single slot, use `flaredb admin slots move`"
    )]
    TooFewSlots { group: u64, slots: usize },
    #[error(
        "cannot split group {group} at slot {slot}: it owns slots {owned}; choose one of them \
         other than the first, or omit --slot"
    )]
    SplitPoint { group: u64, slot: u16, owned: SlotSet },
    #[error(
        "not enough memory on node {node}: it uses {used} of {limit} bytes and needs {needed} \
         more, because the source keeps its copy until the handoff ends; raise the limit \
         (CONFIG SET maxmemory) or move fewer slots at a time"
    )]
    Memory { node: NodeId, used: u64, limit: u64, needed: u64 },
    #[error(
        "group {group} is already moving slots to group {to}; wait until `flaredb admin slots \
         list` no longer shows the handoff, or run `flaredb admin slots cancel {group}`"
    )]
    Sending { group: u64, to: u64 },
    #[error(
        "group {group} is receiving slots from group {from}; wait until `flaredb admin slots \
         list` no longer shows the handoff, or run `flaredb admin slots cancel {from}`"
    )]
    Receiving { group: u64, from: u64 },
    #[error("group {0} is being merged into another group and accepts no slots; choose another")]
    Retiring(u64),
    #[error("all group numbers up to {GROUP_NUMBER_MAX} are in use; merge some groups first")]
    NoNumber,
    #[error(
        "cannot create the new group: node {0} is unreachable; start it, or replace and remove it \
         with `flaredb admin node`, and retry"
    )]
    NodeDown(NodeId),
    #[error(
        "slots {slots} belong to group {group}, which has no reachable replica; start its nodes, \
         or if it was destroyed, run `flaredb admin slots assign`"
    )]
    NoOwner { slots: SlotSet, group: u64 },
    #[error("no group confirms that it owns slots {0}; check `flaredb admin slots list` and retry")]
    Unconfirmed(SlotSet),
    #[error(
        "group {group} did not reply within {} s: {cause}. A running handoff continues; check \
         `flaredb admin status` and repeat the command",
        timeout.as_secs()
    )]
    NoReply { group: u64, timeout: Duration, cause: AskError },
    #[error("group {group} rejected the request: {reason}")]
    Rejected { group: u64, reason: String },
    #[error(
        "the handoff from group {group} ended early: {reason}. Slots {remaining} stay in group \
         {group}; repeat the command to try again"
    )]
    Ended { group: u64, reason: String, remaining: SlotSet },
    #[error(
        "the handoff from group {group} made no progress for {} s and is still running; check \
         `flaredb admin status`, then repeat the command or run `flaredb admin slots cancel \
         {group}`",
        timeout.as_secs()
    )]
    Stalled { group: u64, timeout: Duration },
    #[error("group {0} is not moving slots; `flaredb admin slots list` shows the running handoffs")]
    NoHandoff(u64),
    #[error("slots {slots} belong to group {group}; use `flaredb admin slots move` instead")]
    Owned { slots: SlotSet, group: u64 },
    #[error(
        "cannot assign slots: node {0} is unreachable and may host their owner; start it, or run \
         `flaredb admin node remove {0} --lost`"
    )]
    OwnerUnknown(NodeId),
    #[error("assigned slots start empty, so their former keys stay lost; pass --yes to confirm")]
    NeedsYes,
    #[error(
        "cannot create group {group}: slots have moved, and groups 1 to {initial} would claim \
         their initial slots again; use a number above {initial}"
    )]
    InitialNumber { group: u64, initial: u64 },
}
