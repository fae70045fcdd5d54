//! The parts of a state machine that a command may change or a query depends on.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

/// The keys that a command may change, or on which the reply to a query depends.
///
/// A read under a [lease](crate::EngineConfig::read_leases) waits for unapplied entries only if one
/// of them conflicts with it. A footprint that is too large only delays reads. One that is too
/// small makes them stale.
///
/// ```
/// use engine::Footprint;
///
/// let (mut command, mut query) = (Footprint::default(), Footprint::default());
/// command.add_key("apples");
/// query.add_key("pears");
/// assert!(!command.conflicts_with(&query));
/// command.add_everything();
/// assert!(command.conflicts_with(&query));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Footprint {
    hashes: Vec<u64>,
    is_everything: bool,
    clock: Option<u64>,
    expiry: Option<u64>,
}

impl Footprint {
    /// Adds a key. Commands and queries must pass it as the same type, so that it hashes alike.
    pub fn add_key(&mut self, key: impl Hash) {
        self.hashes.push(BuildHasherDefault::<DefaultHasher>::default().hash_one(key));
    }

    /// Makes this footprint conflict with every other.
    pub fn add_everything(&mut self) {
        self.is_everything = true;
    }

    /// For a command: it may advance the state machine's own clock to `time`, in any unit.
    pub fn advance_clock(&mut self, time: u64) {
        self.clock = self.clock.max(Some(time));
    }

    /// For a query: its reply may change once a command advances the clock to `time` or later.
    pub fn expire_at(&mut self, time: u64) {
        self.expiry = Some(self.expiry.map_or(time, |earlier| earlier.min(time)));
    }

    /// Returns whether a command with this footprint may change the reply to `query`. Use it to
    /// test a state machine's footprints.
    #[must_use]
    pub fn conflicts_with(&self, query: &Self) -> bool {
        self.is_everything || query.is_affected(self.clock, |hash| self.hashes.contains(&hash))
    }

    /// Whether commands that advance the clock to `clock` and change some keys affect this query.
    pub(crate) fn is_affected(&self, clock: Option<u64>, is_changed: impl Fn(u64) -> bool) -> bool {
        self.is_everything
            || self.expiry.is_some_and(|expiry| clock >= Some(expiry))
            || self.hashes.iter().copied().any(is_changed)
    }

    /// Returns the hashes of the keys, or `None` if the footprint is everything.
    pub(crate) fn hashes(&self) -> Option<&[u64]> {
        (!self.is_everything).then_some(&self.hashes)
    }

    pub(crate) fn clock(&self) -> Option<u64> {
        self.clock
    }

    /// Empties the footprint, and keeps its memory.
    pub(crate) fn clear(&mut self) {
        self.hashes.clear();
        (self.is_everything, self.clock, self.expiry) = (false, None, None);
    }
}
