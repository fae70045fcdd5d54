//! Line charts, rendered as SVG.

use std::fmt::Display;
use std::path::Path;

use plotters::prelude::*;

use super::figures::{Role, format_number, range};
use crate::error::{BenchError, Context};

const SIZE: (u32, u32) = (880, 340);
const FONT: &str = "system-ui, sans-serif";
const INK: RGBColor = RGBColor(52, 58, 64);
const FAINT: RGBColor = RGBColor(222, 226, 230);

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

/// Lines over a logarithmic x axis and a linear y axis.
#[derive(Clone, Debug)]
pub(crate) struct Chart {
    pub(crate) title: String,
    /// The quantity and unit of each axis.
    pub(crate) x_title: &'static str,
    pub(crate) y_title: &'static str,
    pub(crate) lines: Vec<Line>,
}

/// Returns the colour of the `nth` line of a role.
fn colour(role: Role, nth: usize) -> RGBColor {
    const OURS: [RGBColor; 4] = [
        RGBColor(232, 89, 12),
        RGBColor(250, 176, 5),
        RGBColor(134, 46, 156),
        RGBColor(247, 131, 172),
    ];
    const PEERS: [RGBColor; 2] = [RGBColor(76, 110, 245), RGBColor(18, 184, 134)];
    match role {
        Role::Ours => OURS[nth % OURS.len()],
        Role::Peer => PEERS[nth % PEERS.len()],
        Role::Limit => RGBColor(173, 181, 189),
    }
}

impl Chart {
    /// Writes the chart as a self-contained SVG file with a white background.
    ///
    /// # Errors
    /// If the chart has no points, or cannot be drawn or written.
    pub(crate) fn save(&self, path: &Path) -> Result<(), BenchError> {
        std::fs::write(path, self.svg()?).context(format!("writing {}", path.display()))
    }

    fn svg(&self) -> Result<String, BenchError> {
        let failed =
            |cause: &dyn Display| BenchError::Usage(format!("drawing {}: {cause}", self.title));
        if self.lines.iter().all(|line| line.points.is_empty()) {
            return Err(failed(&"it has no points"));
        }
        let svg = self.draw().map_err(|error| failed(&error))?;
        let title = self.title.replace('&', "&amp;").replace('<', "&lt;");
        let background = r#"<rect width="100%" height="100%" fill="white"></rect>"#;
        // Both go at the start of the root element.
        Ok(svg.replacen('>', &format!(">\n<title>{title}</title>{background}"), 1))
    }

    fn draw(&self) -> Result<String, DrawingAreaErrorKind<std::io::Error>> {
        let points = self.lines.iter().flat_map(|line| &line.points);
        let (xs, ys): (Vec<f64>, Vec<f64>) = points.clone().copied().unzip();
        let ((left, right), (bottom, top)) = (range(&xs), range(&ys));
        let x = (left * 0.9..(right * 1.1).max(left * 2.0)).log_scale();
        let y = bottom.min(0.0)..(top * 1.05).max(bottom + 1e-6);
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
            .x_desc(self.x_title)
            .y_desc(self.y_title)
            .x_label_formatter(&|value| format_tick(*value))
            .y_label_formatter(&|value| format_tick(*value))
            .label_style(text(13))
            .axis_desc_style(text(13))
            .draw()?;
        let mut counts = [0; 3];
        for line in &self.lines {
            let count = &mut counts[line.role as usize];
            let colour = colour(line.role, *count);
            *count += 1;
            let width = if line.role == Role::Ours { 3 } else { 2 };
            let style = colour.stroke_width(width);
            chart
                .draw_series(LineSeries::new(line.points.iter().copied(), style))?
                .label(line.name.clone())
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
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

    fn chart(lines: Vec<Line>) -> Chart {
        Chart { title: "a & b".to_owned(), x_title: "x", y_title: "y", lines }
    }

    #[test]
    fn a_chart_has_its_title_and_lines() {
        let line = |name: &str, role| {
            let points = (1..50).map(|n| (f64::from(n), f64::from(n * n))).collect();
            Line { name: name.to_owned(), role, points }
        };
        let lines = vec![line("ours", Role::Ours), line("<theirs>", Role::Peer)];
        let svg = chart(lines).svg().unwrap();
        assert!(svg.starts_with("<svg") && svg.matches("<polyline").count() >= 2, "{svg}");
        assert!(svg.contains("<title>a &amp; b</title>") && svg.contains("&lt;theirs"), "{svg}");
    }

    #[test]
    fn a_chart_without_points_is_an_error() {
        assert!(chart(Vec::new()).svg().is_err());
    }
}
