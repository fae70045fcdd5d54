//! The one switch for the planted bugs of the engine and its servers. Not part of the API.
//!
//! Each enum of bugs has at most one enabled value per thread. Callers compile their checks only
//! into the simulator and tests.

use std::any::Any;
use std::cell::RefCell;

thread_local! {
    static ENABLED: RefCell<Vec<Box<dyn Any>>> = const { RefCell::new(Vec::new()) };
}

/// Enables one bug of type `P`, or none, on the calling thread.
pub fn set<P: Any>(plant: Option<P>) {
    ENABLED.with_borrow_mut(|enabled| {
        enabled.retain(|other| !other.is::<P>());
        enabled.extend(plant.map(|plant| Box::new(plant) as Box<dyn Any>));
    });
}

/// Disables all bugs on the calling thread.
pub fn clear() {
    ENABLED.take();
}

/// Whether this bug is enabled.
pub fn is_enabled<P: Any + PartialEq>(plant: &P) -> bool {
    ENABLED.with_borrow(|enabled| enabled.iter().any(|other| other.downcast_ref() == Some(plant)))
}

/// Whether a bug of type `P` is enabled.
pub(crate) fn has_enabled<P: Any>() -> bool {
    ENABLED.with_borrow(|enabled| enabled.iter().any(|other| other.is::<P>()))
}

/// Whether any bug is enabled. Assertions then leave its detection to the simulator's checks.
#[must_use]
pub fn is_any_enabled() -> bool {
    ENABLED.with_borrow(|enabled| !enabled.is_empty())
}
