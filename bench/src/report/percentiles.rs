//! Latency histograms and their export in HdrHistogram's `.hgrm` text format.

use std::fmt::Write;
use std::path::Path;

use hdrhistogram::Histogram;

use crate::error::{BenchError, Context};
use crate::peers::Peer;

/// Steps per halving of the distance to 100 %.
const STEPS: u32 = 5;

/// The latencies of one system in one part of a run.
#[derive(Clone, Debug)]
pub(crate) struct Percentiles {
    pub(crate) what: String,
    pub(crate) who: Peer,
    /// Nanoseconds.
    pub(crate) latency: Histogram<u64>,
}

impl Percentiles {
    /// Returns the percentile curve: 1 / (1 - quantile), and the latency in milliseconds.
    pub(crate) fn points(&self) -> Vec<(f64, f64)> {
        let steps = self.latency.iter_quantiles(STEPS).map(|step| {
            let of = 1.0 / (1.0 - step.quantile_iterated_to()).max(f64::MIN_POSITIVE);
            (of, step.value_iterated_to() as f64 / 1e6)
        });
        // The last step is the maximum, whose x is infinite.
        steps.filter(|(of, _)| *of <= self.latency.len() as f64).collect()
    }

    /// Writes the `.hgrm` file, and returns its name.
    pub(super) fn save(&self, dir: &Path) -> Result<String, BenchError> {
        let path = dir.join(self.file_name());
        std::fs::write(&path, self.text()).context(format!("writing {}", path.display()))?;
        Ok(self.file_name())
    }

    fn file_name(&self) -> String {
        let text = format!("{} {}", self.what, self.who.name()).to_lowercase();
        let words =
            text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        format!("{}.hgrm", words.collect::<Vec<_>>().join("-"))
    }

    /// Returns the distribution in `.hgrm` format, in milliseconds.
    fn text(&self) -> String {
        let latency = &self.latency;
        let mut text = format!(
            "{:>12} {:>14} {:>10} {:>14}\n\n",
            "Value", "Percentile", "TotalCount", "1/(1-Percentile)"
        );
        // Writing to a `String` cannot fail.
        for step in latency.iter_quantiles(STEPS) {
            let quantile = step.quantile_iterated_to();
            let value = step.value_iterated_to() as f64 / 1e6;
            let count = latency.count_between(0, step.value_iterated_to());
            let _ = write!(text, "{value:>12.3} {quantile:>14.12} {count:>10}");
            let _ = if quantile < 1.0 {
                writeln!(text, " {:>14.2}", 1.0 / (1.0 - quantile))
            } else {
                writeln!(text)
            };
        }
        let (mean, deviation) = (latency.mean() / 1e6, latency.stdev() / 1e6);
        let _ = writeln!(text, "#[Mean    = {mean:>12.3}, StdDeviation   = {deviation:>12.3}]");
        let (max, total) = (latency.max() as f64 / 1e6, latency.len());
        let _ = writeln!(text, "#[Max     = {max:>12.3}, Total count    = {total:>12}]");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Percentiles {
        let mut latency = crate::load::histogram().unwrap();
        for millis in 1..=1000 {
            latency.record(millis * 1_000_000).unwrap();
        }
        Percentiles { what: "SET, 1 client".to_owned(), who: Peer::Redis, latency }
    }

    #[test]
    fn a_curve_rises_to_its_last_percentile() {
        let points = example().points();
        assert!(points.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1));
        let at = |of: f64| points.iter().find(|(x, _)| *x >= of).unwrap().1;
        assert!((499.0..510.0).contains(&at(2.0)) && (989.0..1000.0).contains(&at(100.0)));
    }

    #[test]
    fn a_file_has_the_usual_form() {
        let example = example();
        assert_eq!(example.file_name(), "set-1-client-one-redis.hgrm");
        let text = example.text();
        let last = text.lines().rfind(|line| !line.starts_with('#')).unwrap();
        let fields: Vec<&str> = last.split_whitespace().collect();
        assert_eq!(fields[1..], ["1.000000000000", "1000"]);
        assert!(text.ends_with("Total count    =         1000]\n"), "{text}");
    }
}
