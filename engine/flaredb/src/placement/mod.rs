//! Placement decisions without I/O, shared by `flaredb admin` and the autopilot.

pub(crate) mod split;

pub(crate) use engine::placement::{conductor, goals, plan};

/// Returns the text that `flaredb admin` appends to an error.
pub(crate) fn remedy(error: &goals::GoalError) -> &'static str {
    match error {
        goals::GoalError::NoGroup(_) => "; `flaredb admin status` lists the groups",
        goals::GoalError::NoRoom(_) => ", or pass --shrink to reduce the replica count",
        _ => "",
    }
}
