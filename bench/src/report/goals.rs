//! Performance goals and their verdicts.

use serde::Serialize;

use crate::logs::OURS_NEW;
use crate::peers::Peer;

use super::figures::{Better, Figure, Figures, Role, format_number};
use super::table::{Cells, print_table};

/// The target of a goal: a minimum if higher is better, and otherwise a maximum.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bound {
    /// An absolute value.
    Value(f64),
    /// A multiple of the named system's figure.
    Ratio(f64, &'static str),
}

/// A bound on the figure `what` of the system `who`.
pub(super) struct Goal<'a> {
    pub(super) what: &'a str,
    pub(super) who: &'a str,
    pub(super) bound: Bound,
}

/// A goal and its result, formatted for display.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// The name of the measurement.
    pub(crate) what: String,
    /// The target.
    pub(crate) asked: String,
    /// The measured result.
    pub(crate) ours: String,
    /// The best peer's figure, or that of the one the goal names.
    pub(crate) peer: String,
    /// The hardware limit or baseline.
    pub(crate) limit: String,
    pub(crate) reached: bool,
}

/// Returns the verdict on a goal, or `None` if a figure that it needs is missing.
pub(super) fn judge(figures: &Figures, goal: &Goal<'_>) -> Option<Verdict> {
    let ours = figures.of(goal.what, goal.who)?;
    let sign = if ours.better == Better::More { "≥" } else { "≤" };
    let reaches = |found: f64, wanted: f64| match ours.better {
        Better::More => found >= wanted,
        Better::Less => found <= wanted,
    };
    let mut named = None;
    let (asked, reached) = match goal.bound {
        Bound::Value(figure) => {
            let asked = format!("{sign} {}", with_unit(figure, &ours.unit));
            (asked, reaches(ours.median(), figure))
        }
        Bound::Ratio(times, peer) => {
            let other = figures.of(goal.what, peer)?;
            named = Some(other);
            (format!("{sign} {times} × {peer}"), reaches(ours.ratio_to(other)?, times))
        }
    };
    let best = |role| {
        let named = named.filter(|figure| figure.role == role);
        named.or_else(|| best(figures, goal.what, role))
    };
    let compare = |other: Option<&Figure>| {
        other.map_or_else(String::new, |other| {
            let ratio = ours.ratio_to(other).filter(|ratio| *ratio >= 0.005);
            let ratio = ratio.map_or_else(String::new, |ratio| format!(" (× {ratio:.2})"));
            format!("{} {}{ratio}", other.who, format_number(other.median()))
        })
    };
    // Several of this project's systems can have a goal for the same measurement.
    let prefix =
        if [Peer::Chainfire.name(), Peer::FlaredbSingle.name(), OURS_NEW].contains(&goal.who) {
            format!("{}, ", goal.who)
        } else {
            String::new()
        };
    Some(Verdict {
        what: format!("{prefix}{}", goal.what),
        asked,
        ours: with_unit(ours.median(), &ours.unit),
        peer: compare(best(Role::Peer)),
        limit: compare(best(Role::Limit)),
        reached,
    })
}

/// Returns the best figure among the systems with this role.
fn best<'a>(figures: &'a Figures, what: &'a str, role: Role) -> Option<&'a Figure> {
    figures.all(what).filter(|figure| figure.role == role).max_by(|a, b| {
        let order = a.median().total_cmp(&b.median());
        if a.better == Better::More { order } else { order.reverse() }
    })
}

fn with_unit(figure: f64, unit: &str) -> String {
    let blank = if unit.is_empty() || unit.starts_with('/') { "" } else { " " };
    format!("{}{blank}{unit}", format_number(figure))
}

/// Prints the table of goals.
pub(super) fn print(verdicts: &[Verdict]) {
    let row = |verdict: &Verdict| {
        Cells::new("goal", &verdict.what)
            .text("target", &verdict.asked)
            .text("result", &verdict.ours)
            .text("peer", &verdict.peer)
            .text("limit", &verdict.limit)
            .text("verdict", if verdict.reached { "reached" } else { "not reached" })
    };
    let reached = verdicts.iter().filter(|verdict| verdict.reached).count();
    let legend = "×: result divided by the peer or limit, median of the per-round ratios";
    let legend = format!("{legend}\ngoals reached: {reached} of {}", verdicts.len());
    print_table(verdicts.iter().map(row), &legend);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures() -> Figures {
        let (mut figures, rate, time) =
            (Figures::default(), ("/s", Better::More), ("us", Better::Less));
        figures.add("rate", (Role::Ours, "us"), rate, vec![60.0, 10.0, 90.0]);
        figures.add("rate", (Role::Peer, "them"), rate, vec![20.0, 20.0, 20.0]);
        figures.add("rate", (Role::Peer, "others"), rate, vec![30.0, 30.0, 30.0]);
        figures.add("rate", (Role::Limit, "disk"), rate, vec![120.0]);
        figures.add("time", (Role::Ours, "us"), time, vec![4.0]);
        figures.add("time", (Role::Peer, "them"), time, vec![10.0]);
        figures
    }

    fn one(what: &str, bound: Bound) -> Option<Verdict> {
        judge(&figures(), &Goal { what, who: "us", bound })
    }

    #[test]
    fn medians_decide() {
        let verdict = one("rate", Bound::Ratio(3.0, "them")).unwrap();
        assert!(verdict.reached);
        assert_eq!(verdict.asked, "≥ 3 × them");
        assert_eq!(verdict.peer, "them 20.0 (× 3.00)");
        assert_eq!(verdict.limit, "disk 120 (× 0.50)");
        assert!(!one("rate", Bound::Ratio(3.1, "them")).unwrap().reached);
    }

    #[test]
    fn of_times_less_is_asked() {
        let reached = |asked| one("time", asked).unwrap().reached;
        assert!(reached(Bound::Ratio(0.5, "them")) && !reached(Bound::Ratio(0.3, "them")));
        assert!(reached(Bound::Value(4.0)) && !reached(Bound::Value(3.9)));
    }

    #[test]
    fn a_goal_without_figures_has_no_verdict() {
        assert!(one("rate", Bound::Ratio(3.0, "nobody")).is_none());
        assert!(one("weight", Bound::Value(3.0)).is_none());
        let verdict = one("rate", Bound::Value(50.0)).unwrap();
        assert_eq!(verdict.peer, "others 30.0 (× 2.00)", "the best of them");
    }
}
