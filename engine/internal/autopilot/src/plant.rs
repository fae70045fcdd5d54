//! Planted bugs, which verify that the simulator detects real defects.
//!
//! Without the `planted-bugs` feature no bug can be enabled, and the checks compile to nothing.

/// A deliberate bug in the autopilot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "planted-bugs", derive(clap::ValueEnum))]
pub enum AutopilotPlant {
    /// A move removes the old voter before it adds the new one.
    RemoveBeforeAdd,
    /// The record accepts a write that was planned for an earlier version.
    StalePlannerUnfenced,
    /// A split takes a group number without regard to the earlier splits.
    GroupNumberIssuedTwice,
    /// Balancing also makes moves that do not narrow the gap between two nodes.
    EndlessRebalancing,
    /// A node counts as dead as soon as it is absent.
    GraceIgnored,
    /// The decoder of a compact report swaps the outgoing voters and the learners.
    MemberListsSwapped,
}

impl AutopilotPlant {
    pub(crate) fn is_enabled(self) -> bool {
        cfg!(feature = "planted-bugs") && engine::internal::plant_switch::is_enabled(&self)
    }
}
