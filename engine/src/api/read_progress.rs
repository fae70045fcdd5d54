//! The state of a query that runs in steps.

use std::any::Any;

/// Carries a state machine's own state from one step of a query to the next. See
/// [`StateMachine::read_step`](crate::StateMachine::read_step).
#[derive(Debug, Default)]
pub struct ReadProgress(Option<Box<dyn Any>>);

impl ReadProgress {
    /// Leaves the query unfinished. Its next step gets `state` from [`ReadProgress::resume`].
    pub fn suspend<T: Any>(&mut self, state: Box<T>) {
        self.0 = Some(state);
    }

    /// Takes the state of the previous step. Returns `None` in the first step.
    ///
    /// # Panics
    /// If the state has another type.
    pub fn resume<T: Any>(&mut self) -> Option<Box<T>> {
        let state = self.0.take()?.downcast();
        Some(state.unwrap_or_else(|_| panic!("a query was suspended with another type of state")))
    }

    /// Returns whether the query needs another step.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.0.is_some()
    }
}
