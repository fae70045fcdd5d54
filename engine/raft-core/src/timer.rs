//! The clock and the deadlines. Time moves only when the host says so.

use alloc::boxed::Box;

use crate::ids::Tick;

/// Everything a replica waits for, closed: a deadline that is not here does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Without a leader until then, campaign (thesis 3.4).
    Election,
    /// The leader's next heartbeat.
    Heartbeat,
    /// The leader hears from a quorum until then, or steps down (thesis 6.2).
    CheckQuorum,
    /// Followers learn the commit index by then, if no entry carried it before.
    CommitNotice,
    /// A snapshot on its way counts as lost by then.
    Snapshot,
    /// Leadership is handed over until then, or kept (thesis 3.10).
    Transfer,
}

/// The timers that only a leader has.
const OF_LEADER: usize = Timer::Transfer as usize;
pub(crate) const NEVER: Tick = Tick(u64::MAX);

/// The clock of a replica and its deadlines.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    now: Tick,
    /// The earliest deadline.
    next: Tick,
    election: Tick,
    /// Comes with the first of them: most replicas follow, and wait for one thing only.
    of_leader: Option<Box<[Tick; OF_LEADER]>>,
}

impl Timers {
    pub(crate) const fn new(now: Tick) -> Self {
        Self { now, next: NEVER, election: NEVER, of_leader: None }
    }

    pub(crate) const fn now(&self) -> Tick {
        self.now
    }

    /// The point `ticks` from now.
    pub(crate) const fn after(&self, ticks: u64) -> Tick {
        Tick(self.now.0.saturating_add(ticks))
    }

    /// Moves the clock; never backwards.
    pub(crate) fn advance(&mut self, now: Tick) {
        self.now = self.now.max(now);
    }

    /// The deadline of a timer; never if it is not set.
    fn deadline(&self, timer: Timer) -> Tick {
        match (timer as usize).checked_sub(1) {
            None => self.election,
            Some(place) => self.of_leader.as_ref().map_or(NEVER, |all| all[place]),
        }
    }

    fn deadline_mut(&mut self, timer: Timer) -> &mut Tick {
        match (timer as usize).checked_sub(1) {
            None => &mut self.election,
            Some(place) => {
                let all = self.of_leader.get_or_insert_with(|| Box::new([NEVER; OF_LEADER]));
                &mut all[place]
            }
        }
    }

    pub(crate) fn set(&mut self, timer: Timer, at: Tick) {
        // The last tick of all is never, and would not be waited for.
        self.replace(timer, at.min(Tick(NEVER.0 - 1)));
    }

    fn replace(&mut self, timer: Timer, at: Tick) {
        *self.deadline_mut(timer) = at;
        let of_leader = self.of_leader.as_ref().and_then(|all| all.iter().copied().min());
        self.next = self.election.min(of_leader.unwrap_or(NEVER));
    }

    /// Sets the deadline unless an earlier one stands.
    pub(crate) fn set_earlier(&mut self, timer: Timer, at: Tick) {
        let deadline = self.deadline_mut(timer);
        *deadline = (*deadline).min(at);
        self.next = self.next.min(at);
    }

    pub(crate) fn stop(&mut self, timer: Timer) {
        if self.is_set(timer) {
            self.replace(timer, NEVER);
        }
    }

    pub(crate) fn stop_all(&mut self) {
        *self = Self::new(self.now);
    }

    /// Whether the deadline will have passed by then.
    pub(crate) fn is_due(&self, timer: Timer, at: Tick) -> bool {
        self.deadline(timer) <= at
    }

    pub(crate) fn is_set(&self, timer: Timer) -> bool {
        self.deadline(timer) != NEVER
    }

    /// Whether the deadline has passed; if so it is used up.
    pub(crate) fn fire(&mut self, timer: Timer) -> bool {
        let fired = self.is_due(timer, self.now);
        if fired {
            self.stop(timer);
        }
        fired
    }

    /// Whether any deadline has passed.
    #[inline]
    pub(crate) fn has_expired(&self) -> bool {
        self.next <= self.now
    }

    /// The earliest deadline.
    #[inline]
    pub(crate) fn next(&self) -> Option<Tick> {
        Some(self.next).filter(|next| *next != NEVER)
    }
}
