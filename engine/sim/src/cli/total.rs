//! Summary statistics over many runs.

use std::collections::BTreeMap;
use std::fmt;

use sim::{MessagingCounts, RepairCounts, ReshardCounts, ScenarioReport, TransactionCounts};

/// The summed statistics of many runs.
#[derive(Default)]
pub(super) struct Total {
    pub(super) runs: u64,
    /// The wrapping sum of the trace hashes, which does not depend on the order of the runs.
    traces: u64,
    /// The runs that were repeated with an equal trace.
    pub(super) repeated: u64,
    pub(super) simulated: u128,
    /// The sums of the counters that every run has.
    sum: sim::Report,
    /// The runs in which a majority lost data.
    lost: u64,
    local_reads: u64,
    messaging: MessagingCounts,
    reshard: ReshardCounts,
    transactions: TransactionCounts,
    collections: sim::CollectionCounts,
    bandwidth: sim::BandwidthCounts,
    splits: sim::SplitCounts,
    service: sim::ServiceCounts,
    /// Corrupted shards, emptied directories, rolled-back directories and lost majorities.
    losses: [u64; 4],
    /// Strangers, those at a first start, those during an upgrade, and their connections.
    strangers: [u64; 6],
    secrets: [u64; 3],
    /// For each feature, how often it took effect, and in how many runs.
    features: BTreeMap<&'static str, (u64, u64)>,
    runs_with_all_features: u64,
}

impl Total {
    pub(super) fn add(&mut self, ran: &ScenarioReport) {
        let (report, sum) = (&ran.report, &mut self.sum);
        self.messaging.merge(&ran.messaging);
        self.reshard.merge(&ran.reshard);
        self.transactions.merge(&ran.transactions);
        self.collections.merge(&ran.collections);
        self.bandwidth.merge(&ran.bandwidth);
        self.splits.merge(&ran.splits);
        self.service.merge(&ran.service);
        let RepairCounts { corrupted, emptied, rolled_back, majorities, .. } = ran.repair;
        let losses = [corrupted, emptied, rolled_back, majorities];
        self.losses.iter_mut().zip(losses).for_each(|(sum, count)| *sum += count);
        let sim::StrangerCounts { arrived, at_first_start, during_upgrade, connections, .. } =
            ran.strangers;
        let (copies, emptied) = (ran.strangers.copies, ran.strangers.emptied_founders);
        let strangers = [arrived, at_first_start, during_upgrade, connections, copies, emptied];
        self.strangers.iter_mut().zip(strangers).for_each(|(sum, count)| *sum += count);
        let sim::StrangerCounts { secret_changes, plaintext_connections, impostors, .. } =
            ran.strangers;
        let secrets = [secret_changes, plaintext_connections, impostors];
        self.secrets.iter_mut().zip(secrets).for_each(|(sum, count)| *sum += count);
        for (feature, count) in ran.features().filter(|(_, count)| *count > 0) {
            let (sum, runs) = self.features.entry(feature).or_default();
            (*sum, *runs) = (*sum + count, *runs + 1);
        }
        self.runs_with_all_features += u64::from(ran.features().all(|(_, count)| count > 0));
        self.runs += 1;
        self.local_reads += ran.local_reads;
        self.traces = self.traces.wrapping_add(report.hash);
        self.simulated += u128::from(report.simulated);
        sum.events += report.events;
        sum.operations += report.operations;
        sum.answered += report.answered;
        sum.elections += report.elections;
        sum.installs += report.installs;
        sum.wishes += report.wishes;
        sum.configurations += report.configurations;
        sum.buried += report.buried;
        sum.destroyed += report.destroyed;
        sum.refusals += report.refusals;
        self.lost += u64::from(report.lost);
        sum.committed += report.committed;
        sum.checked += report.checked;
        sum.undecided += report.undecided;
        for (fault, times) in &report.faults {
            *sum.faults.entry(*fault).or_default() += times;
        }
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = &self.sum;
        writeln!(f, "runs        {}", self.runs)?;
        writeln!(f, "traces      {:016x}", self.traces)?;
        if self.repeated > 0 {
            writeln!(f, "repeated    {} with equal traces", self.repeated)?;
        }
        writeln!(f, "simulated   {:.1} s", self.simulated as f64 / 1e9)?;
        writeln!(f, "events      {}", sum.events)?;
        writeln!(f, "operations  {} started, {} completed", sum.operations, sum.answered)?;
        if self.local_reads > 0 {
            writeln!(f, "local reads {}", self.local_reads)?;
        }
        writeln!(f, "elections   {}", sum.elections)?;
        writeln!(f, "snapshots   {} installed", sum.installs)?;
        let sim::Report { wishes, configurations, buried, destroyed, .. } = sum;
        write!(f, "members     {wishes} changes requested, {configurations} configurations, ")?;
        writeln!(f, "{buried} replicas removed, {destroyed} groups destroyed")?;
        writeln!(f, "disk damage {} starts refused or replicas stopped", sum.refusals)?;
        if self.lost > 0 {
            writeln!(f, "data loss   {} runs may have lost acknowledged writes", self.lost)?;
        }
        if self.messaging != MessagingCounts::default() {
            write!(f, "{}", self.messaging)?;
        }
        if self.reshard != ReshardCounts::default() {
            write!(f, "{}", self.reshard)?;
        }
        if self.transactions != TransactionCounts::default() {
            write!(f, "{}", self.transactions)?;
        }
        if self.collections != sim::CollectionCounts::default() {
            write!(f, "{}", self.collections)?;
        }
        if self.bandwidth != sim::BandwidthCounts::default() {
            write!(f, "{}", self.bandwidth)?;
        }
        if self.splits != sim::SplitCounts::default() {
            write!(f, "{}", self.splits)?;
        }
        write!(f, "{}", self.service)?;
        if self.losses != [0; 4] {
            let [corrupted, emptied, rolled_back, majorities] = self.losses;
            write!(f, "lost disks  {corrupted} corrupted, {emptied} emptied, ")?;
            writeln!(f, "{rolled_back} rolled back, {majorities} majorities")?;
        }
        if self.strangers != [0; 6] {
            let [arrived, at_first_start, during_upgrade, connections, copies, emptied] =
                self.strangers;
            write!(f, "strangers   {arrived} arrived, {at_first_start} at a first start, ")?;
            writeln!(f, "{during_upgrade} during an upgrade, {connections} connections")?;
            writeln!(f, "copies      {copies} of nodes, {emptied} emptied founders")?;
            let [changes, plaintext, impostors] = self.secrets;
            write!(f, "secrets     {changes} changes, {plaintext} connections in plaintext, ")?;
            writeln!(f, "{impostors} impostors")?;
        }
        for (feature, (count, runs)) in &self.features {
            writeln!(f, "exercised   {count} {feature} in {runs} runs")?;
        }
        if self.runs_with_all_features > 0 {
            writeln!(f, "combined    all of these in {} runs", self.runs_with_all_features)?;
        }
        writeln!(f, "committed   {} entries", sum.committed)?;
        writeln!(f, "invariants  {} checks", sum.checked)?;
        writeln!(f, "undecided   {} histories", sum.undecided)?;
        write!(f, "faults      {}", sum.faults.values().sum::<u64>())?;
        let mut separator = ":";
        for (fault, times) in &sum.faults {
            write!(f, "{separator} {fault:?} {times}")?;
            separator = ",";
        }
        writeln!(f)
    }
}
