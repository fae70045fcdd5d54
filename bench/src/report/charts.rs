//! Line charts, rendered as SVG.

use std::ops::Range;
use std::path::Path;

use plotters::coord::ranged1d::{AsRangedCoord, Ranged, ValueFormatter};
use plotters::prelude::*;

use super::figures::{Role, format_number};
use crate::error::{BenchError, Context};

const SIZE: (u32, u32) = (880, 340);
const FONT: &str = "system-ui, sans-serif";
const INK: RGBColor = RGBColor(52, 58, 64);
const FAINT: RGBColor = RGBColor(222, 226, 230);

#[derive(Clone, Debug)]
pub(crate) struct Axis {
    /// The quantity and its unit.
    pub(crate) title: &'static str,
    /// Whether the scale is logarithmic.
    pub(crate) log: bool,
    /// Formats a tick label.
    pub(crate) tick: fn(f64) -> String,
}

impl Axis {
    pub(crate) fn linear(title: &'static str) -> Self {
        Self { title, log: false, tick: format_tick }
    }

    pub(crate) fn log(title: &'static str) -> Self {
        Self { title, log: true, tick: format_tick }
    }

    fn range(&self, of: impl Iterator<Item = f64> + Clone) -> Range<f64> {
        let low = of.clone().fold(f64::INFINITY, f64::min);
        let high = of.fold(f64::NEG_INFINITY, f64::max);
        if self.log {
            let low = low.max(1e-6);
            low * 0.9..(high * 1.1).max(low * 2.0)
        } else {
            low.min(0.0)..(high * 1.05).max(low + 1e-6)
        }
    }
}

fn format_tick(value: f64) -> String {
    if value.fract() == 0.0 && value.abs() < 1000.0 {
        format!("{value:.0}")
    } else {
        format_number(value)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Line {
    /// Its name in the legend.
    pub(crate) name: String,
    pub(crate) role: Role,
    /// In ascending order of x.
    pub(crate) points: Vec<(f64, f64)>,
}

/// Lines over common axes.
#[derive(Clone, Debug)]
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) x: Axis,
    pub(crate) y: Axis,
    pub(crate) lines: Vec<Line>,
    /// The x position and label of each vertical marker.
    pub(crate) events: Vec<(f64, &'static str)>,
}

/// Returns the colour of a system. Known systems have the same colour in every chart. Another one
/// gets the `nth` colour of its role.
pub(super) fn colour(role: Role, who: &str, nth: usize) -> RGBColor {
    const OURS: [RGBColor; 4] = [
        RGBColor(232, 89, 12),
        RGBColor(250, 176, 5),
        RGBColor(134, 46, 156),
        RGBColor(247, 131, 172),
    ];
    const PEERS: [RGBColor; 4] = [
        RGBColor(76, 110, 245),
        RGBColor(18, 184, 134),
        RGBColor(190, 75, 219),
        RGBColor(92, 106, 120),
    ];
    match (role, who) {
        (Role::Limit, _) => RGBColor(173, 181, 189),
        (_, "FlareDB") => OURS[0],
        (_, "ChainFire") => OURS[1],
        (_, "one Redis" | "omnipaxos" | "raft-engine") => PEERS[0],
        (_, "etcd" | "raft-rs" | "okaywal") => PEERS[1],
        (_, "three Redis" | "omnipaxos*") => PEERS[2],
        (_, "one Redis, everysec") => PEERS[3],
        (Role::Ours, _) => OURS[nth % OURS.len()],
        (Role::Peer, _) => PEERS[nth % PEERS.len()],
    }
}

impl Chart {
    /// Writes the chart as a self-contained SVG file with a white background.
    ///
    /// # Errors
    /// If the chart has no points, or cannot be drawn or written.
    pub(crate) fn save(&self, path: &Path) -> Result<(), BenchError> {
        let svg = self.svg()?;
        let empty = || BenchError::Usage(format!("{} has no points", self.title));
        let (root, body) = svg.split_once('>').ok_or_else(empty)?;
        let head =
            maud::html! { title { (self.title) } rect width="100%" height="100%" fill="white" {} };
        let text = format!("{root}>\n{}{body}", head.into_string());
        std::fs::write(path, text).context(format!("writing {}", path.display()))
    }

    /// Renders the chart, or an empty string if it has no points.
    pub(super) fn svg(&self) -> Result<String, BenchError> {
        let all = self.lines.iter().flat_map(|line| &line.points);
        if all.clone().next().is_none() {
            return Ok(String::new());
        }
        let x = self.x.range(all.clone().map(|point| point.0));
        let y = self.y.range(all.map(|point| point.1));
        let drawn = match (self.x.log, self.y.log) {
            (false, false) => self.draw(x, y),
            (false, true) => self.draw(x, y.log_scale()),
            (true, false) => self.draw(x.log_scale(), y),
            (true, true) => self.draw(x.log_scale(), y.log_scale()),
        };
        drawn.map_err(|error| BenchError::Usage(format!("drawing {}: {error}", self.title)))
    }

    fn draw<X, Y>(&self, x: X, y: Y) -> Result<String, DrawingAreaErrorKind<std::io::Error>>
    where
        X: AsRangedCoord<Value = f64>,
        Y: AsRangedCoord<Value = f64>,
        X::CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>,
        Y::CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>,
    {
        let mut svg = String::new();
        let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let text = |size| (FONT, size).into_font().color(&INK);
        let mut chart = ChartBuilder::on(&root)
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(64)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .light_line_style(TRANSPARENT)
            .bold_line_style(FAINT)
            .axis_style(FAINT)
            .x_desc(self.x.title)
            .y_desc(self.y.title)
            .x_label_formatter(&|value| (self.x.tick)(*value))
            .y_label_formatter(&|value| (self.y.tick)(*value))
            .label_style(text(13))
            .axis_desc_style(text(13))
            .draw()?;
        let lowest = self.lines.iter().flat_map(|line| &line.points).map(|p| p.1);
        let (low, high) =
            (lowest.clone().fold(f64::INFINITY, f64::min), lowest.fold(0.0, f64::max));
        for (at, what) in &self.events {
            let marker = [(*at, low), (*at, high)];
            chart.draw_series(LineSeries::new(marker, INK.mix(0.5).stroke_width(1)))?;
            chart.draw_series([Text::new(format!(" {what}"), (*at, high), text(12))])?;
        }
        let mut counts = [0; 3];
        for line in &self.lines {
            let count = &mut counts[line.role as usize];
            let colour = colour(line.role, &line.name, *count);
            *count += 1;
            let width = if line.role == Role::Ours { 3 } else { 2 };
            let style = colour.stroke_width(width);
            chart
                .draw_series(LineSeries::new(line.points.iter().copied(), style))?
                .label(line.name.clone())
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        let points = self.lines.iter().flat_map(|line| &line.points);
        let corner = emptiest_corner(&points.map(|p| chart.backend_coord(p)).collect::<Vec<_>>());
        chart
            .configure_series_labels()
            .position(corner)
            .background_style(WHITE.mix(0.85))
            .border_style(TRANSPARENT)
            .label_font(text(13))
            .draw()?;
        root.present()?;
        drop(chart);
        drop(root);
        Ok(svg)
    }
}

/// Returns the corner in which a legend covers the fewest of these pixels.
fn emptiest_corner(points: &[(i32, i32)]) -> SeriesLabelPosition {
    use SeriesLabelPosition::{LowerLeft, LowerRight, UpperLeft, UpperRight};
    let (width, height) = (SIZE.0 as i32, SIZE.1 as i32);
    let (left, right) = (0..width / 3, width * 2 / 3..width);
    let (upper, lower) = (0..height / 3, height / 2..height);
    let corners = [
        (LowerRight, &right, &lower),
        (UpperRight, &right, &upper),
        (UpperLeft, &left, &upper),
        (LowerLeft, &left, &lower),
    ];
    let emptiest = corners.into_iter().min_by_key(|(_, xs, ys)| {
        points.iter().filter(|(x, y)| xs.contains(x) && ys.contains(y)).count()
    });
    emptiest.map_or(LowerRight, |(corner, ..)| corner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_drawn_on_any_axes() {
        for (x, y) in [(false, false), (false, true), (true, false), (true, true)] {
            let axis = |log| if log { Axis::log("a & b") } else { Axis::linear("a & b") };
            let line = |name: &str, role| {
                let points = (1..50).map(|n| (f64::from(n), f64::from(n * n))).collect();
                Line { name: name.to_owned(), role, points }
            };
            let chart = Chart {
                title: "x".to_owned(),
                x: axis(x),
                y: axis(y),
                lines: vec![line("ours", Role::Ours), line("<theirs>", Role::Peer)],
                events: vec![(7.0, "killed")],
            };
            let svg = chart.svg().unwrap();
            assert!(svg.starts_with("<svg") && svg.matches("<polyline").count() >= 2, "{svg}");
            assert!(svg.contains("killed") && svg.contains("&lt;theirs"), "{svg}");
        }
    }

    #[test]
    fn nothing_is_drawn_of_nothing() {
        let (x, y) = (Axis::linear("x"), Axis::linear("y"));
        let chart = Chart { title: String::new(), x, y, lines: Vec::new(), events: Vec::new() };
        assert_eq!(chart.svg().unwrap(), "");
    }
}
