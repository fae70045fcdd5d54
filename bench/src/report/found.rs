//! The results shown in one section of a report.

use super::charts::Chart;
use super::figures::Figures;
use super::goals::Verdict;
use super::percentiles::Percentiles;

/// One part of a report.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    /// Bars, one group for everything that was measured.
    pub(crate) figures: Figures,
    /// What was to be reached.
    pub(crate) verdicts: Vec<Verdict>,
    /// Why something has no figure.
    pub(crate) invalid: Vec<String>,
    /// Lines.
    pub(crate) charts: Vec<Chart>,
    /// Whole distributions.
    pub(crate) latencies: Vec<Percentiles>,
}

impl Found {
    /// Adds what another suite found.
    pub(crate) fn extend(&mut self, other: Self) {
        let Self { figures, verdicts, invalid, charts, latencies } = other;
        self.figures.0.extend(figures.0);
        self.verdicts.extend(verdicts);
        self.invalid.extend(invalid);
        self.charts.extend(charts);
        self.latencies.extend(latencies);
    }
}
