//! The self-contained HTML report.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::Report;
use super::charts::colour;
use super::figures::{Better, Figure, Figures, Role, format_number, range};
use super::goals::Verdict;
use crate::error::BenchError;
use crate::machine::Machine;

const STYLE: &str = include_str!("page.css");

/// If other processes use more cores than this, scheduling delays distort latencies.
const DISTURBED: f64 = 0.5;

/// One section of the page.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) title: &'static str,
    /// The method, in a few sentences.
    pub(crate) intro: &'static str,
    pub(crate) report: Report,
}

/// Everything that the page shows.
#[derive(Debug)]
pub(crate) struct Page<'a> {
    pub(crate) machine: &'a Machine,
    /// The duration of the run.
    pub(crate) seconds: u64,
    /// The average cores used by other processes.
    pub(crate) others: f64,
    pub(crate) parts: &'a [Part],
    /// The names of the `.hgrm` files.
    pub(crate) files: &'a [String],
}

impl Page<'_> {
    /// Renders the page. Fails if a chart cannot be drawn.
    pub(crate) fn html(&self) -> Result<String, BenchError> {
        let parts: Result<Vec<Markup>, BenchError> = self.parts.iter().map(part).collect();
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { "FlareDB benchmark report, " (self.machine.date) }
                    style { (PreEscaped(STYLE)) }
                }
                body {
                    (self.head())
                    main {
                        @if self.others > DISTURBED {
                            p class="invalid" {
                                "Other processes loaded this machine during the run. Ratios are "
                                "still useful, but latencies are unreliable."
                            }
                        }
                        (self.goals())
                        @for part in parts? { (part) }
                        (self.files())
                    }
                }
            }
        };
        Ok(page.into_string())
    }

    fn head(&self) -> Markup {
        let verdicts = || self.parts.iter().flat_map(|part| &part.report.verdicts);
        let reached = verdicts().filter(|verdict| verdict.reached == Some(true)).count();
        let judged = verdicts().filter(|verdict| verdict.reached.is_some()).count();
        let Machine { processors, kernel, memory_mib, commit, date, command } = self.machine;
        let facts = [
            ("Machine", format!("{processors}, {} GiB", (memory_mib + 512) / 1024)),
            ("Kernel", format!("Linux {kernel}")),
            ("Commit", commit.clone()),
            ("Date", date.clone()),
            ("Command", command.clone()),
            ("Duration", format!("{} min {} s", self.seconds / 60, self.seconds % 60)),
            ("Cores used by other processes", format!("{:.2}", self.others)),
        ];
        html! {
            header {
                h1 { "FlareDB benchmark report" }
                p class="lead" {
                    "FlareDB, comparable systems and this machine's hardware limits, "
                    "all measured in the same run."
                }
                dl {
                    div class="count" {
                        dt { "Goals reached" }
                        dd { (reached) " of " (judged) }
                    }
                    @for (name, fact) in facts { div { dt { (name) } dd { (fact) } } }
                }
            }
        }
    }

    fn goals(&self) -> Markup {
        let judged = self.parts.iter().filter(|part| !part.report.verdicts.is_empty());
        html! {
            section {
                h2 { "Goals" }
                p {
                    "× is the result divided by the peer or limit. It is the median ratio of "
                    "alternating rounds, so a slow period affects both sides."
                }
                div class="wide" {
                    table {
                        thead {
                            tr {
                                th { "Goal" } th { "Target" } th { "Result" }
                                th { "Peer" } th { "Limit or baseline" } th {}
                            }
                        }
                        @for part in judged {
                            tbody {
                                tr { th colspan="6" class="group" { (part.title) } }
                                @for verdict in &part.report.verdicts { (row(verdict)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn files(&self) -> Markup {
        html! {
            section {
                h2 { "Files" }
                p {
                    a href="report.json" { "report.json" }
                    " contains the results of every round; " code { "bench compare" }
                    " compares two such files. Full latency distributions, in "
                    "HdrHistogram text format:"
                }
                ul class="files" { @for file in self.files { li { a href=(file) { (file) } } } }
            }
        }
    }
}

fn row(verdict: &Verdict) -> Markup {
    let Verdict { what, asked, ours, peer, limit, reached } = verdict;
    let (class, word) = match reached {
        Some(true) => ("yes", "reached"),
        Some(false) => ("no", "not reached"),
        None => ("", "covered by a test"),
    };
    html! {
        tr {
            td { (what) } td { (asked) }
            @if reached.is_some() {
                td class="ours" { (ours) } td { (peer) } td { (limit) }
            } @else {
                td colspan="3" { code { (ours) } }
            }
            td { span class=(class) { (word) } }
        }
    }
}

fn part(part: &Part) -> Result<Markup, BenchError> {
    let mut charts = Vec::new();
    for chart in &part.report.charts {
        charts.push((&chart.title, chart.svg()?));
    }
    Ok(html! {
        section {
            h2 { (part.title) }
            p { (part.intro) }
            @for invalid in &part.report.invalid { p class="invalid" { "No result: " (invalid) } }
            @for (title, svg) in charts.iter().filter(|(_, svg)| !svg.is_empty()) {
                figure { figcaption { (title) } (PreEscaped(svg)) }
            }
            div class="groups" {
                @for what in part.report.figures.names() { (bars(&part.report.figures, what)) }
            }
        }
    })
}

/// Renders one measurement as a bar per system.
fn bars(figures: &Figures, what: &str) -> Markup {
    let all: Vec<&Figure> = figures.all(what).collect();
    let longest = all.iter().map(|figure| figure.median()).fold(0.0, f64::max);
    let unit = all.first().map_or("", |figure| figure.unit.as_str());
    let less = all.iter().any(|figure| figure.better == Better::Less);
    let notes = [unit, if less { "lower is better" } else { "" }];
    let note = notes.into_iter().filter(|note| !note.is_empty()).collect::<Vec<_>>().join(", ");
    let mut counts = [0; 3];
    html! {
        div class="bars" {
            h3 { (what) span { (note) } }
            @for figure in all {
                @let nth = { counts[figure.role as usize] += 1; counts[figure.role as usize] - 1 };
                @let colour = colour(figure.role, &figure.who, nth);
                @let width = if longest > 0.0 { 100.0 * figure.median() / longest } else { 0.0 };
                @let (low, high) = range(&figure.rounds);
                @let rounds = figure.rounds.len();
                @let [low, high] = [low, high].map(format_number);
                @let range = format!("{low} to {high} in {rounds} rounds");
                div class={ "bar " @if figure.role == Role::Ours { "ours" } }
                    title=(range) {
                    span class="who" { (figure.who) }
                    span class="track" {
                        span style={
                            "width:" (format!("{width:.1}")) "%;background:rgb("
                            (colour.0) "," (colour.1) "," (colour.2) ")"
                        } {}
                    }
                    span class="figure" { (format_number(figure.median())) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_shows_what_was_measured() {
        let mut figures = Figures::default();
        figures.add("SET", (Role::Ours, "FlareDB"), ("/s", Better::More), vec![3e4, 4e4, 5e4]);
        figures.add("SET", (Role::Peer, "<etcd>"), ("/s", Better::More), vec![1e4]);
        let verdict = Verdict {
            what: "SET".to_owned(),
            asked: "≥ 2 × <etcd>".to_owned(),
            ours: "40,000/s".to_owned(),
            peer: String::new(),
            limit: String::new(),
            reached: Some(true),
        };
        let parts = [Part {
            title: "Cluster",
            intro: "Three nodes.",
            report: Report {
                figures,
                verdicts: vec![verdict],
                invalid: vec!["redis is not there".to_owned()],
                ..Report::default()
            },
        }];
        let machine = Machine::detect();
        let page = Page { machine: &machine, seconds: 61, others: 0.1, parts: &parts, files: &[] };
        let html = page.html().unwrap();
        for expected in ["1 of 1", "1 min 1 s", "40,000", "&lt;etcd&gt;", "width:25.0%", "redis is"]
        {
            assert!(html.contains(expected), "{expected} in {html}");
        }
        assert!(!html.contains("http"), "it needs nothing from elsewhere");
    }
}
