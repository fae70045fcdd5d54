//! Summary statistics over many runs.

use std::collections::BTreeMap;
use std::fmt;

use sim::{FAULTS, Fault, MessagingCounts, ReshardCounts, ScenarioReport, TransactionCounts};

/// What runs came to, all together.
#[derive(Default)]
pub(super) struct Total {
    pub(super) runs: u64,
    /// The hashes of all traces, in any order.
    traces: u64,
    /// Of these so many were run twice, with equal traces.
    pub(super) repeated: u64,
    pub(super) simulated: u128,
    events: u64,
    operations: u64,
    answered: u64,
    elections: u64,
    installs: u64,
    wishes: u64,
    configurations: u64,
    buried: u64,
    destroyed: u64,
    refusals: u64,
    lost: u64,
    committed: u64,
    checked: u64,
    undecided: u64,
    messaging: MessagingCounts,
    reshard: ReshardCounts,
    transactions: TransactionCounts,
    collections: sim::CollectionCounts,
    faults: BTreeMap<Fault, u64>,
}

impl Total {
    pub(super) fn add(&mut self, ran: &ScenarioReport) {
        let report = &ran.report;
        self.messaging.merge(&ran.messaging);
        self.reshard.merge(&ran.reshard);
        self.transactions.merge(&ran.transactions);
        self.collections.merge(&ran.collections);
        self.runs += 1;
        self.traces = self.traces.wrapping_add(report.hash);
        self.simulated += u128::from(report.simulated);
        self.events += report.events;
        self.operations += report.operations;
        self.answered += report.answered;
        self.elections += report.elections;
        self.installs += report.installs;
        self.wishes += report.wishes;
        self.configurations += report.configurations;
        self.buried += report.buried;
        self.destroyed += report.destroyed;
        self.refusals += report.refusals;
        self.lost += u64::from(report.lost);
        self.committed += report.committed;
        self.checked += report.checked;
        self.undecided += report.undecided;
        for (fault, times) in &report.faults {
            *self.faults.entry(*fault).or_default() += times;
        }
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "runs        {}", self.runs)?;
        writeln!(f, "traces      {:016x}", self.traces)?;
        if self.repeated > 0 {
            writeln!(f, "repeated    {} with equal traces", self.repeated)?;
        }
        writeln!(f, "simulated   {:.1} s", self.simulated as f64 / 1e9)?;
        writeln!(f, "events      {}", self.events)?;
        writeln!(f, "operations  {} started, {} completed", self.operations, self.answered)?;
        writeln!(f, "elections   {}", self.elections)?;
        writeln!(f, "snapshots   {} installed", self.installs)?;
        let Self { wishes, configurations, buried, destroyed, .. } = self;
        write!(f, "members     {wishes} changes requested, {configurations} configurations, ")?;
        writeln!(f, "{buried} replicas removed, {destroyed} groups destroyed")?;
        writeln!(f, "disk damage {} starts refused or replicas stopped", self.refusals)?;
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
        writeln!(f, "committed   {} entries", self.committed)?;
        writeln!(f, "invariants  {} checks", self.checked)?;
        writeln!(f, "undecided   {} histories", self.undecided)?;
        write!(f, "faults      {}", self.faults.values().sum::<u64>())?;
        let mut separator = ":";
        for fault in FAULTS.iter().filter(|fault| self.faults.contains_key(fault)) {
            let times = self.faults.get(fault).copied().unwrap_or_default();
            write!(f, "{separator} {fault:?} {times}")?;
            separator = ",";
        }
        writeln!(f)
    }
}
