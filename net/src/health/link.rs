//! The measurements of one peer connection.

use std::time::Duration;

use super::report::{LinkReport, Report};

/// The checks over which loss is measured.
const LOSS_CHECKS: usize = 12;
/// Fewer lost segments than this are not a rate.
const LOST_MIN: u64 = 3;
/// A connection is offered for relays after this many checks. By then any direct dial has reached a
/// node that has merely restarted.
const SETTLED_CHECKS: u64 = 8;

/// Counts of the TCP segments that one end of a connection has sent. They wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Segments {
    sent: u32,
    lost: u32,
}

impl Segments {
    /// `lost` counts the retransmissions that were not found to be unnecessary.
    #[must_use]
    pub const fn new(sent: u32, lost: u32) -> Self {
        Self { sent, lost }
    }
}

#[derive(Debug, Default)]
pub(super) struct Link {
    is_relayed: bool,
    /// The checks since the connection opened, and since the last report.
    age: u64,
    report_age: u64,
    report: Option<(Report, LinkReport)>,
    received_at: Duration,
    round_trip: Duration,
    /// The totals at each recent check, the latest first.
    segments: [Segments; LOSS_CHECKS + 1],
}

impl Link {
    pub(super) fn new(is_relayed: bool) -> Self {
        Self { is_relayed, ..Self::default() }
    }

    pub(super) fn receive(&mut self, report: (Report, LinkReport), now: Duration) {
        if report.1.echo_micros > 0 {
            self.round_trip = now.saturating_sub(Duration::from_micros(report.1.echo_micros));
        }
        (self.report, self.report_age, self.received_at) = (Some(report), 0, now);
    }

    /// Retransmissions count only once the peer is heard again, because it may be down.
    pub(super) fn check(&mut self, totals: impl FnOnce() -> Option<Segments>) {
        let totals = (self.report_age == 0).then(totals).flatten().unwrap_or(self.segments[0]);
        self.segments.rotate_right(1);
        self.segments[0] = totals;
        (self.age, self.report_age) = (self.age + 1, self.report_age + 1);
    }

    /// The recently sent and lost segments of this end.
    fn recent_segments(&self) -> (u64, u64) {
        let (new, old) = (self.segments[0], self.segments[LOSS_CHECKS]);
        // The count falls when a retransmission turns out to have been unnecessary.
        let lost = u64::try_from(new.lost.wrapping_sub(old.lost) as i32).unwrap_or(0);
        (new.sent.wrapping_sub(old.sent).into(), lost)
    }

    pub(super) fn report(&self, now: Duration) -> LinkReport {
        let (sent, lost) = self.recent_segments();
        let held = now.saturating_sub(self.received_at).as_micros() as u64;
        let echo = self.report.as_ref().map(|(_, link)| link.clock_micros.saturating_add(held));
        let clock_micros = now.as_micros() as u64;
        LinkReport { sent, lost, clock_micros, echo_micros: echo.unwrap_or(0) }
    }

    /// The share of lost segments in both directions.
    pub(super) fn loss_per_mille(&self) -> u64 {
        let (sent, lost) = self.recent_segments();
        let peer = self.report.as_ref().map(|(_, link)| *link).unwrap_or_default();
        let (sent, lost) = (sent.saturating_add(peer.sent), lost.saturating_add(peer.lost));
        if lost < LOST_MIN { 0 } else { lost.saturating_mul(1000) / sent.max(lost) }
    }

    /// Whether the peers need a report at this check, even from an idle shard.
    pub(super) fn has_news(&self) -> bool {
        let peer_lost = self.report.as_ref().map_or(0, |(_, link)| link.lost);
        self.age == 1 || self.age == SETTLED_CHECKS || self.recent_segments().1 > 0 || peer_lost > 0
    }

    pub(super) fn is_silent(&self) -> bool {
        self.report_age > 3 * super::IDLE_CHECKS
    }

    pub(super) fn can_carry_relays(&self) -> bool {
        !self.is_relayed && !self.is_silent() && self.age >= SETTLED_CHECKS
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    pub(super) fn is_relayed_to_healthy_peer(&self) -> bool {
        self.is_relayed && self.peer().is_some_and(|peer| !peer.penalty.is_impaired)
    }

    pub(super) fn peer(&self) -> Option<&Report> {
        self.report.as_ref().map(|(report, _)| report)
    }

    pub(super) fn report_age(&self) -> u64 {
        self.report_age
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip
    }
}
