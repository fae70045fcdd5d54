//! The result format that all suites, goals and reports share.
//!
//! `results.toml` finds saved figures by `what` and `who`, so those strings must not change.

use serde::Serialize;

/// The role of a system in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// A part of this project.
    Ours,
    /// A comparable system.
    Peer,
    /// A hardware limit or a baseline.
    Limit,
}

/// The direction in which a figure improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    /// Higher is better, as for a rate.
    More,
    /// Lower is better, as for a time or a cost.
    Less,
}

/// The role and the name of a measured system.
pub(crate) type Who<'a> = (Role, &'a str);
/// The name of a unit, and its better direction.
pub(crate) type Unit = (&'static str, Better);

pub(crate) const OURS: Who<'static> = (Role::Ours, "FlareDB");
/// The [unrelated writer](crate::control) beside a longest latency.
pub(crate) const CONTROL: Who<'static> = (Role::Limit, "control");
pub(crate) const MILLIS: Unit = ("ms", Better::Less);

/// One measurement of one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Figure {
    /// The name of the measurement, the same for all systems.
    pub(crate) what: String,
    /// The name of the system.
    pub(crate) who: String,
    pub(crate) role: Role,
    pub(crate) unit: String,
    pub(crate) better: Better,
    /// One value per round. Equal indexes in different figures are the same round.
    pub(crate) rounds: Vec<f64>,
}

impl Figure {
    pub(crate) fn median(&self) -> f64 {
        median(self.rounds.iter().copied())
    }

    /// Returns the [`median_ratio`] of this figure to `other`.
    pub(crate) fn ratio_to(&self, other: &Self) -> Option<f64> {
        median_ratio(&self.rounds, &other.rounds)
    }
}

/// All figures of a run, in the order in which they were measured.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(transparent)]
pub(crate) struct Figures(pub(crate) Vec<Figure>);

impl Figures {
    /// Adds a figure, unless nothing was measured.
    pub(crate) fn add(
        &mut self,
        what: &str,
        (role, who): Who<'_>,
        (unit, better): Unit,
        rounds: Vec<f64>,
    ) {
        if !rounds.is_empty() {
            let (what, who, unit) = (what.to_owned(), who.to_owned(), unit.to_owned());
            self.0.push(Figure { what, who, role, unit, better, rounds });
        }
    }

    /// Returns the figure of one system.
    pub(crate) fn of(&self, what: &str, who: &str) -> Option<&Figure> {
        self.0.iter().find(|figure| figure.what == what && figure.who == who)
    }

    /// Returns the figures of all systems.
    pub(crate) fn all(&self, what: &str) -> impl Iterator<Item = &Figure> {
        self.0.iter().filter(move |figure| figure.what == what)
    }

    /// Returns the names of the measurements.
    pub(crate) fn names(&self) -> Vec<&str> {
        distinct(self.0.iter().map(|figure| figure.what.as_str()))
    }
}

/// Returns the median, or 0 for no values. Of an even number, it is the mean of the middle two.
pub(crate) fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.into_iter().collect();
    figures.sort_by(f64::total_cmp);
    let middle = figures.len() / 2;
    match figures.len() {
        0 => 0.0,
        n if n % 2 == 1 => figures[middle],
        _ => (figures[middle - 1] + figures[middle]) / 2.0,
    }
}

/// Returns the minimum and the maximum.
pub(crate) fn range(values: &[f64]) -> (f64, f64) {
    let low = values.iter().copied().fold(f64::INFINITY, f64::min);
    (low, values.iter().copied().fold(f64::NEG_INFINITY, f64::max))
}

/// Divides the values of the same round.
pub(crate) fn ratios(dividends: &[f64], divisors: &[f64]) -> Vec<f64> {
    dividends.iter().zip(divisors).map(|(dividend, divisor)| dividend / divisor).collect()
}

/// Returns the median of the per-round ratios, in which a slow period of the machine cancels out.
/// Returns `None` if there is no common round or the median is not finite.
pub(crate) fn median_ratio(dividends: &[f64], divisors: &[f64]) -> Option<f64> {
    let ratios = ratios(dividends, divisors);
    (!ratios.is_empty()).then(|| median(ratios)).filter(|ratio| ratio.is_finite())
}

/// Removes duplicates, keeping the first of each.
pub(crate) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut unique = Vec::new();
    for item in items {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    unique
}

/// Formats a number with about three significant digits and thousands separators.
pub(crate) fn format_number(figure: f64) -> String {
    if figure.is_nan() {
        return "-".to_owned();
    }
    let size = figure.abs();
    if size == 0.0 {
        return "0".to_owned();
    }
    if size < 0.1 {
        let text = format!("{figure:.3}");
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    if size < 1_000.0 {
        let digits = if size >= 100.0 { 0 } else { usize::from(size < 10.0) + 1 };
        return format!("{figure:.digits$}");
    }
    let digits = format!("{figure:.0}");
    let mut text = String::new();
    for (nth, digit) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth) % 3 == 0 && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        assert_eq!(median([]), 0.0);
        assert_eq!(median([3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), 2.5);
    }

    #[test]
    fn figures_are_readable() {
        let format_number =
            [0.0004, 0.004, 0.05, 1.234, 12.34, 123.4, 999.9, 1234.5, 1_234_567.0, -4321.0]
                .map(format_number);
        let wanted =
            ["0", "0.004", "0.05", "1.23", "12.3", "123", "1000", "1,234", "1,234,567", "-4,321"];
        assert_eq!(format_number, wanted);
    }

    #[test]
    fn ratios_are_taken_within_a_round() {
        let mut figures = Figures::default();
        // A machine of half the speed in the second round changes no ratio.
        figures.add("x", (Role::Ours, "a"), ("/s", Better::More), vec![4.0, 2.0, 4.2]);
        figures.add("x", (Role::Peer, "b"), ("/s", Better::More), vec![2.0, 1.0, 2.0]);
        figures.add("y", (Role::Peer, "b"), ("/s", Better::More), vec![]);
        let (a, b) = (figures.of("x", "a").unwrap(), figures.of("x", "b").unwrap());
        assert_eq!(a.ratio_to(b), Some(2.0));
        assert_eq!((a.median(), range(&a.rounds)), (4.0, (2.0, 4.2)));
        assert_eq!(figures.names(), ["x"], "what was not measured is no figure");
        assert_eq!(figures.all("x").count(), 2);
    }
}
