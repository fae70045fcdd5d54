//! The clock and the timers. Only the host advances the time.

use alloc::boxed::Box;

use crate::ids::Tick;

/// All the timers of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Start an election unless a leader has made contact (thesis 3.4).
    Election,
    /// The leader's next heartbeat.
    Heartbeat,
    /// The leader steps down unless it has heard from a quorum (thesis 6.2).
    CheckQuorum,
    /// Send the commit index to the followers that have not received it with entries.
    CommitNotice,
    /// A snapshot transfer times out.
    Snapshot,
    /// A leadership transfer times out (thesis 3.10).
    Transfer,
}

/// The number of leader-only timers: all but `Election`.
const LEADER_TIMERS: usize = Timer::Transfer as usize;
pub(crate) const NEVER: Tick = Tick(u64::MAX);

/// The clock of a replica and its deadlines.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    now: Tick,
    /// The earliest deadline.
    next: Tick,
    election: Tick,
    /// Allocated on first use, since most replicas are followers and need only the election timer.
    leader_deadlines: Option<Box<[Tick; LEADER_TIMERS]>>,
}

impl Timers {
    pub(crate) const fn new(now: Tick) -> Self {
        Self { now, next: NEVER, election: NEVER, leader_deadlines: None }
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

    /// The deadline of a timer, or `NEVER` if it is not set.
    fn deadline(&self, timer: Timer) -> Tick {
        match (timer as usize).checked_sub(1) {
            None => self.election,
            Some(place) => self.leader_deadlines.as_ref().map_or(NEVER, |all| all[place]),
        }
    }

    fn deadline_mut(&mut self, timer: Timer) -> &mut Tick {
        match (timer as usize).checked_sub(1) {
            None => &mut self.election,
            Some(place) => {
                let all =
                    self.leader_deadlines.get_or_insert_with(|| Box::new([NEVER; LEADER_TIMERS]));
                &mut all[place]
            }
        }
    }

    pub(crate) fn set(&mut self, timer: Timer, at: Tick) {
        // `NEVER` means unset, so clamp to the tick before it.
        self.replace(timer, at.min(Tick(NEVER.0 - 1)));
    }

    fn replace(&mut self, timer: Timer, at: Tick) {
        *self.deadline_mut(timer) = at;
        let leader_deadlines =
            self.leader_deadlines.as_ref().and_then(|all| all.iter().copied().min());
        self.next = self.election.min(leader_deadlines.unwrap_or(NEVER));
    }

    /// Sets the deadline unless an earlier one is set.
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

    /// Whether the timer has expired by tick `at`.
    pub(crate) fn is_due(&self, timer: Timer, at: Tick) -> bool {
        self.deadline(timer) <= at
    }

    pub(crate) fn is_set(&self, timer: Timer) -> bool {
        self.deadline(timer) != NEVER
    }

    /// Returns whether the timer has expired, and if so stops it.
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
