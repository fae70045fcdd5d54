//! Prints the result tables of all suites.

use std::fmt::Display;

use super::figures::{Figure, Figures, distinct, format_number, median, range};

struct Cell {
    heading: &'static str,
    text: String,
    is_number: bool,
}

/// One row of a table. Each cell names its column, and a row may omit columns.
#[derive(Default)]
pub(crate) struct Cells(Vec<Cell>);

impl Cells {
    /// Starts a row with a text cell.
    pub(crate) fn new(heading: &'static str, text: impl Display) -> Self {
        Self::default().text(heading, text)
    }

    /// Adds a left-aligned cell.
    pub(crate) fn text(mut self, heading: &'static str, text: impl Display) -> Self {
        self.0.push(Cell { heading, text: text.to_string(), is_number: false });
        self
    }

    /// Adds a right-aligned cell, such as a count.
    pub(crate) fn exact(mut self, heading: &'static str, value: impl Display) -> Self {
        self.0.push(Cell { heading, text: value.to_string(), is_number: true });
        self
    }

    /// Adds a rounded number, unless it is `None`.
    pub(crate) fn number(self, heading: &'static str, value: impl Into<Option<f64>>) -> Self {
        match value.into() {
            Some(value) => self.exact(heading, format_number(value)),
            None => self,
        }
    }

    /// Adds the median of the rounds, and their range if there are several.
    pub(crate) fn rounds(self, heading: &'static str, rounds: &[f64]) -> Self {
        self.exact(heading, format_rounds(rounds))
    }
}

fn format_rounds(rounds: &[f64]) -> String {
    let (middle, (low, high)) = (median(rounds.iter().copied()), range(rounds));
    match rounds.len() {
        0 => "-".to_owned(),
        1 => format_number(middle),
        _ => format!("{} ({}..{})", format_number(middle), format_number(low), format_number(high)),
    }
}

/// Prints a table, followed by a legend that may be empty. Prints nothing if there are no rows.
pub(crate) fn print_table(rows: impl IntoIterator<Item = Cells>, legend: &str) {
    let rows = Vec::from_iter(rows);
    if !rows.is_empty() {
        println!();
        layout(&rows).iter().for_each(|line| println!("{}", line.trim_end()));
        legend.lines().for_each(|line| println!("  {line}"));
    }
}

/// Returns the heading line and one line per row. A column is as wide as its widest cell.
fn layout(rows: &[Cells]) -> Vec<String> {
    let cells = rows.iter().flat_map(|row| &row.0);
    let mut lines = vec![String::new(); 1 + rows.len()];
    for (heading, is_number) in distinct(cells.map(|cell| (cell.heading, cell.is_number))) {
        let mut column = vec![heading];
        for row in rows {
            let cell = row.0.iter().find(|cell| cell.heading == heading);
            column.push(cell.map_or("-", |cell| &cell.text));
        }
        let width = column.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        for (line, text) in lines.iter_mut().zip(column) {
            *line +=
                &if is_number { format!("{text:>width$}  ") } else { format!("{text:width$}  ") };
        }
    }
    lines
}

/// Prints one row per figure, and compares each system with the first of its measurement.
pub(crate) fn print_figures(figures: &Figures, legend: &str) {
    let row = |figure: &Figure| {
        let ours = figures.all(&figure.what).next().filter(|first| first.who != figure.who);
        Cells::new("measurement", &figure.what)
            .text("system", &figure.who)
            .rounds("median (min..max)", &figure.rounds)
            .text("unit", &figure.unit)
            .number("FlareDB / system", ours.and_then(|ours| ours.ratio_to(figure)))
    };
    print_table(figures.names().into_iter().flat_map(|what| figures.all(what)).map(row), legend);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Better, Bound, OURS, Report, Role};

    #[test]
    fn columns_are_aligned_and_may_be_omitted() {
        let rows = [
            Cells::new("load", "a × 16").number("ms", None),
            Cells::new("load", "b").number("ms", 1234.0),
        ];
        assert_eq!(layout(&rows), ["load       ms  ", "a × 16      -  ", "b       1,234  "]);
    }

    #[test]
    fn a_row_is_kept_with_its_goal() {
        let mut report = Report::default();
        report.add("x", OURS, ("M/s", Better::More), vec![4.0, 5.0]);
        report.add("x", (Role::Peer, "b"), ("M/s", Better::More), vec![2.0, 2.0]);
        report.judge("x", Bound::Ratio(2.0, "b"));
        let verdict = &report.verdicts[0];
        assert_eq!((verdict.reached, &*verdict.peer), (true, "b 2.00 (× 2.25)"));
        assert_eq!(format_rounds(&report.figures.0[0].rounds), "4.50 (4.00..5.00)");
    }
}
