//! The samples, figures and goals of `--transfers`.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use super::{Scenario, Transfer, TransferArgs, VALUE_BYTES};
use crate::network::Link;
use crate::probe::Latency;
use crate::report::{Better, Bound, MILLIS, OURS, Report, Role, Unit, print_figures};

/// The name of Redis's transfer.
pub(super) const FULL_SYNC: &str = "Redis full sync";
pub(super) const DISK_REPAIR: &str = "on-disk repair";
const RATE: Unit = ("MiB/s", Better::More);
/// FlareDB's baselines.
const BEFORE: &str = "FlareDB before";
const AT_REFERENCE_RTT: &str = "FlareDB at 10 ms";
/// Up to this round-trip time, a rate is judged against Redis. Above it, a rate is judged against
/// FlareDB's own at this round-trip time, if the run has measured that.
const REFERENCE_RTT: Duration = Duration::from_millis(10);

/// The result of one transfer.
#[derive(Debug, Serialize)]
pub(super) struct Sample {
    transfer: &'static str,
    rtt_ms: f64,
    mib: f64,
    seconds: f64,
    mib_per_second: f64,
    /// Elections won, including leadership transfers. Only `flaredb` nodes report them.
    elections: Option<u64>,
    /// The rate of client commands on all `flaredb` nodes.
    commands_per_second: Option<f64>,
    other_groups: Option<OtherGroups>,
}

/// The foreground load and its latency.
#[derive(Clone, Copy, Debug, Serialize)]
struct OtherGroups {
    offered_per_second: f64,
    before: Latency,
    during: Latency,
}

impl Sample {
    pub(super) fn new(transfer: &'static str, link: Link, mib: f64, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        Self {
            transfer,
            rtt_ms: link.rtt_millis(),
            mib,
            seconds,
            mib_per_second: mib / seconds,
            elections: None,
            commands_per_second: None,
            other_groups: None,
        }
    }

    pub(super) fn with_counters(self, elections: u64, commands: u64) -> Self {
        let commands_per_second = Some(commands as f64 / self.seconds);
        Self { elections: Some(elections), commands_per_second, ..self }
    }

    pub(super) fn with_latency(
        self,
        offered_per_second: f64,
        before: Latency,
        during: Latency,
    ) -> Self {
        Self { other_groups: Some(OtherGroups { offered_per_second, before, during }), ..self }
    }
}

/// All samples, in the order in which they were measured.
#[derive(Default)]
pub(super) struct Results(Vec<Sample>);

impl Results {
    /// Prints and keeps a sample.
    pub(super) fn record(&mut self, round: usize, sample: Sample) {
        let Sample { transfer, rtt_ms, mib, seconds, mib_per_second, .. } = sample;
        print!("RTT {rtt_ms} ms, round {round}: {transfer:<15} {mib_per_second:>6.1} MiB/s");
        print!(" ({mib:.0} MiB in {seconds:.1} s)");
        if let Some(elections) = sample.elections {
            print!(", elections: {elections}");
        }
        if let Some((other, served)) = sample.other_groups.zip(sample.commands_per_second) {
            let (before, during) = (other.before.p99_millis, other.during.p99_millis);
            print!("; p99 {before:.1} ms before, {during:.1} ms during");
            print!("; {served:.0} of {:.0} commands/s", other.offered_per_second);
        }
        println!();
        self.0.push(sample);
    }

    /// Prints the medians, and returns the figures with their verdicts.
    pub(super) fn report(&self, args: &TransferArgs, scenario: &Scenario<'_>) -> Report {
        let mut report = Report::default();
        let reference = Link::new(REFERENCE_RTT);
        for link in args.links() {
            for transfer in scenario.transfers.iter().map(|transfer| transfer.name()) {
                if args.is_loaded() {
                    self.add_loaded(&mut report, transfer, link);
                } else {
                    self.add_idle(&mut report, transfer, link, reference);
                }
            }
            if scenario.has_disk_repair {
                self.add_idle(&mut report, DISK_REPAIR, link, reference);
            }
        }
        print_figures(report.figures(), "");
        report.with_details(json!({
            "mib": scenario.bytes >> 20,
            "value_bytes": VALUE_BYTES,
            "transfers": self.0,
        }))
    }

    fn add_idle(&self, report: &mut Report, transfer: &'static str, link: Link, reference: Link) {
        let what = format!("{transfer}, {link}");
        self.add_rates(report, &what, transfer, link);
        let reference_rates = self.rates(transfer, reference);
        if link.rtt() > reference.rtt() && !reference_rates.is_empty() {
            report.add(&what, (Role::Limit, AT_REFERENCE_RTT), RATE, reference_rates);
            report.judge(&what, Bound::Ratio(0.5, AT_REFERENCE_RTT));
        } else {
            let share = if transfer == Transfer::Split.name() { 0.25 } else { 0.5 };
            report.judge(&what, Bound::Ratio(share, FULL_SYNC));
        }
    }

    /// Under load a transfer should yield to clients, so only their latency has a goal.
    fn add_loaded(&self, report: &mut Report, transfer: &'static str, link: Link) {
        let what = format!("{transfer} under load, {link}");
        self.add_rates(report, &what, transfer, link);
        let what = format!("{what}, p99 of other groups");
        let (before, during): (Vec<f64>, Vec<f64>) = self
            .samples(transfer, link)
            .filter_map(|sample| sample.other_groups)
            .map(|other| (other.before.p99_millis, other.during.p99_millis))
            .unzip();
        report.add(&what, OURS, MILLIS, during);
        report.add(&what, (Role::Limit, BEFORE), MILLIS, before);
        report.judge(&what, Bound::Ratio(3.0, BEFORE));
    }

    fn add_rates(&self, report: &mut Report, what: &str, transfer: &'static str, link: Link) {
        report.add(what, OURS, RATE, self.rates(transfer, link));
        report.add(what, (Role::Peer, FULL_SYNC), RATE, self.rates(FULL_SYNC, link));
    }

    fn rates(&self, transfer: &'static str, link: Link) -> Vec<f64> {
        self.samples(transfer, link).map(|sample| sample.mib_per_second).collect()
    }

    /// Returns one sample per round.
    fn samples(&self, transfer: &'static str, link: Link) -> impl Iterator<Item = &Sample> {
        let rtt_ms = link.rtt_millis();
        self.0.iter().filter(move |sample| sample.transfer == transfer && sample.rtt_ms == rtt_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_judged_against_redis_and_against_the_shorter_round_trip() {
        let [near, far] = [10, 50].map(|millis| Link::new(Duration::from_millis(millis)));
        let (mut results, mut report) = (Results::default(), Report::default());
        for link in [near, far] {
            for (transfer, mib) in [(FULL_SYNC, 100.0), ("move", 30.0), ("split", 30.0)] {
                results.record(1, Sample::new(transfer, link, mib, Duration::from_secs(1)));
            }
        }
        results.add_idle(&mut report, "move", near, near);
        results.add_idle(&mut report, "split", near, near);
        results.add_idle(&mut report, "move", far, near);
        let reached = Vec::from_iter(report.verdicts().iter().map(|verdict| verdict.reached));
        assert_eq!(reached, [false, true, true]);
    }
}
