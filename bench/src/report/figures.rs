//! The result format that all suites, goals and reports share.
//!
//! `bench compare` matches saved figures by `what` and `who`, so those strings must not change.

use serde::{Deserialize, Serialize};

/// Where somebody stands in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// What this project has built.
    Ours,
    /// Somebody else's work that does the same.
    Peer,
    /// What the machine itself can do.
    Limit,
}

/// Which of two figures is the better one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    /// The larger one: a rate.
    More,
    /// The smaller one: a time, a cost.
    Less,
}

/// One thing that was measured of somebody.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figure {
    /// What was measured: the same words for everyone of whom it was.
    pub(crate) what: String,
    /// Of whom.
    pub(crate) who: String,
    /// Where they stand.
    pub(crate) role: Role,
    /// Unit of the figures.
    pub(crate) unit: String,
    /// Which of two is better.
    pub(crate) better: Better,
    /// One per round. Those of the same place in different figures were measured side by side.
    pub(crate) rounds: Vec<f64>,
}

impl Figure {
    /// The median of the rounds.
    pub(crate) fn median(&self) -> f64 {
        median(self.rounds.iter().copied())
    }

    /// The smallest and the largest.
    pub(crate) fn range(&self) -> (f64, f64) {
        let low = self.rounds.iter().copied().fold(f64::INFINITY, f64::min);
        (low, self.rounds.iter().copied().fold(f64::NEG_INFINITY, f64::max))
    }

    /// The median of the ratios, each within one round: a machine that is slower for a while
    /// changes both sides of it. Nothing beside a figure of zero.
    pub(crate) fn beside(&self, other: &Self) -> Option<f64> {
        let pairs = self.rounds.iter().zip(&other.rounds);
        let ratios: Vec<f64> = pairs.map(|(own, other)| own / other).collect();
        (!ratios.is_empty()).then(|| median(ratios)).filter(|ratio| ratio.is_finite())
    }
}

/// All figures of a run, in the order in which they were measured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Figures(pub(crate) Vec<Figure>);

impl Figures {
    /// Adds a figure, unless nothing was measured.
    pub(crate) fn add(
        &mut self,
        what: impl Into<String>,
        (role, who): (Role, &str),
        (unit, better): (&str, Better),
        rounds: Vec<f64>,
    ) {
        if !rounds.is_empty() {
            let (what, who, unit) = (what.into(), who.to_owned(), unit.to_owned());
            self.0.push(Figure { what, who, role, unit, better, rounds });
        }
    }

    /// What was measured of somebody.
    pub(crate) fn of(&self, what: &str, who: &str) -> Option<&Figure> {
        self.0.iter().find(|figure| figure.what == what && figure.who == who)
    }

    /// Everybody of whom this was measured.
    pub(crate) fn all(&self, what: &str) -> impl Iterator<Item = &Figure> {
        self.0.iter().filter(move |figure| figure.what == what)
    }

    /// Everything that was measured, each once.
    pub(crate) fn whats(&self) -> Vec<&str> {
        let mut whats: Vec<&str> = Vec::new();
        for figure in &self.0 {
            if !whats.contains(&figure.what.as_str()) {
                whats.push(&figure.what);
            }
        }
        whats
    }
}

/// The median; of an even number of figures the mean of the middle two; of none zero.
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

/// A figure as people read it: three digits that matter, thousands apart.
pub(crate) fn shown(figure: f64) -> String {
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
        let shown = [0.0004, 0.004, 0.05, 1.234, 12.34, 123.4, 999.9, 1234.5, 1_234_567.0, -4321.0]
            .map(shown);
        let wanted =
            ["0", "0.004", "0.05", "1.23", "12.3", "123", "1000", "1,234", "1,234,567", "-4,321"];
        assert_eq!(shown, wanted);
    }

    #[test]
    fn ratios_are_taken_within_a_round() {
        let mut figures = Figures::default();
        // A machine of half the speed in the second round changes no ratio.
        figures.add("x", (Role::Ours, "a"), ("/s", Better::More), vec![4.0, 2.0, 4.2]);
        figures.add("x", (Role::Peer, "b"), ("/s", Better::More), vec![2.0, 1.0, 2.0]);
        figures.add("y", (Role::Peer, "b"), ("/s", Better::More), vec![]);
        let (a, b) = (figures.of("x", "a").unwrap(), figures.of("x", "b").unwrap());
        assert_eq!(a.beside(b), Some(2.0));
        assert_eq!((a.median(), a.range()), (4.0, (2.0, 4.2)));
        assert_eq!(figures.whats(), ["x"], "what was not measured is no figure");
        assert_eq!(figures.all("x").count(), 2);
    }
}
