//! Performance goals and their verdicts.

use serde::Serialize;

use crate::logs::OURS_NEW;
use crate::peers::Peer;

use super::figures::{Better, Figure, Figures, Role, shown};

/// What is asked of a figure: at least this if more is better, at most this if less is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Asked {
    /// A figure.
    Figure(f64),
    /// So many times somebody else's.
    Times(f64, &'static str),
}

/// One goal.
#[derive(Clone, Debug)]
pub(crate) struct Goal {
    /// Which figure it is about.
    pub(crate) what: String,
    /// Whose.
    pub(crate) who: &'static str,
    /// What is asked of it.
    pub(crate) asked: Asked,
}

/// A goal beside what was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// What it is about.
    pub(crate) what: String,
    /// What was asked, in words.
    pub(crate) asked: String,
    /// What ours reached, in words.
    pub(crate) ours: String,
    /// The best peer's figure, or that of the one the goal names.
    pub(crate) peer: String,
    /// What the machine itself can do.
    pub(crate) limit: String,
    /// Whether it was reached; nothing if a test holds it, which is named in the place of ours.
    pub(crate) reached: Option<bool>,
}

impl Verdict {
    /// A goal that is no matter of time.
    pub(crate) fn proved(what: &str, asked: &str, test: &str) -> Self {
        let (peer, limit, reached) = (String::new(), String::new(), None);
        Self {
            what: what.to_owned(),
            asked: asked.to_owned(),
            ours: test.to_owned(),
            peer,
            limit,
            reached,
        }
    }
}

/// Holds figures against goals; a goal without all the figures that it needs gets no verdict.
pub(crate) fn judge(figures: &Figures, goals: &[Goal]) -> Vec<Verdict> {
    goals.iter().filter_map(|goal| verdict(figures, goal)).collect()
}

fn verdict(figures: &Figures, goal: &Goal) -> Option<Verdict> {
    let ours = figures.of(&goal.what, goal.who)?;
    let sign = if ours.better == Better::More { "≥" } else { "≤" };
    let reaches = |found: f64, wanted: f64| match ours.better {
        Better::More => found >= wanted,
        Better::Less => found <= wanted,
    };
    let mut named = None;
    let (asked, reached) = match goal.asked {
        Asked::Figure(figure) => {
            let asked = format!("{sign} {}", with_unit(figure, &ours.unit));
            (asked, reaches(ours.median(), figure))
        }
        Asked::Times(times, whom) => {
            let other = figures.of(&goal.what, whom)?;
            named = Some(other);
            (format!("{sign} {times} × {whom}"), reaches(ours.beside(other)?, times))
        }
    };
    let best = |role| {
        let named = named.filter(|figure| figure.role == role);
        named.or_else(|| best(figures, &goal.what, role))
    };
    let beside = |other: Option<&Figure>| {
        other.map_or_else(String::new, |other| {
            let ratio = ours.beside(other).filter(|ratio| *ratio >= 0.005);
            let ratio = ratio.map_or_else(String::new, |ratio| format!(" (× {ratio:.2})"));
            format!("{} {}{ratio}", other.who, shown(other.median()))
        })
    };
    // Two of ours may be asked the same thing.
    let whose =
        if [Peer::Chainfire.name(), Peer::FlaredbSingle.name(), OURS_NEW].contains(&goal.who) {
            format!("{}, ", goal.who)
        } else {
            String::new()
        };
    Some(Verdict {
        what: format!("{whose}{}", goal.what),
        asked,
        ours: with_unit(ours.median(), &ours.unit),
        peer: beside(best(Role::Peer)),
        limit: beside(best(Role::Limit)),
        reached: Some(reached),
    })
}

/// The best figure of those that stand in one place.
fn best<'a>(figures: &'a Figures, what: &'a str, role: Role) -> Option<&'a Figure> {
    figures.all(what).filter(|figure| figure.role == role).max_by(|a, b| {
        let order = a.median().total_cmp(&b.median());
        if a.better == Better::More { order } else { order.reverse() }
    })
}

fn with_unit(figure: f64, unit: &str) -> String {
    let blank = if unit.is_empty() || unit.starts_with('/') { "" } else { " " };
    format!("{}{blank}{unit}", shown(figure))
}

/// Prints a row for each goal, and how many are reached.
pub(crate) fn print(verdicts: &[Verdict]) {
    if verdicts.is_empty() {
        return;
    }
    println!(
        "\n{:<52} {:<26} {:<18} {:<32} {:<26} verdict",
        "goal", "target", "result", "peer", "limit"
    );
    for Verdict { what, asked, ours, peer, limit, reached } in verdicts {
        let verdict = if *reached == Some(true) { "reached" } else { "not reached" };
        println!("{what:<52} {asked:<26} {ours:<18} {peer:<32} {limit:<26} {verdict}");
    }
    let reached = verdicts.iter().filter(|verdict| verdict.reached == Some(true)).count();
    println!("×: result divided by the peer or limit, median of the per-round ratios");
    println!("goals reached: {reached} of {}", verdicts.len());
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

    fn one(what: &str, asked: Asked) -> Option<Verdict> {
        let goal = Goal { what: what.to_owned(), who: "us", asked };
        judge(&figures(), &[goal]).pop()
    }

    #[test]
    fn medians_decide() {
        let verdict = one("rate", Asked::Times(3.0, "them")).unwrap();
        assert_eq!(verdict.reached, Some(true));
        assert_eq!(verdict.asked, "≥ 3 × them");
        assert_eq!(verdict.peer, "them 20.0 (× 3.00)");
        assert_eq!(verdict.limit, "disk 120 (× 0.50)");
        assert_eq!(one("rate", Asked::Times(3.1, "them")).unwrap().reached, Some(false));
    }

    #[test]
    fn of_times_less_is_asked() {
        let reached = |asked| one("time", asked).unwrap().reached.unwrap();
        assert!(reached(Asked::Times(0.5, "them")) && !reached(Asked::Times(0.3, "them")));
        assert!(reached(Asked::Figure(4.0)) && !reached(Asked::Figure(3.9)));
    }

    #[test]
    fn a_goal_without_figures_has_no_verdict() {
        assert!(one("rate", Asked::Times(3.0, "nobody")).is_none());
        assert!(one("weight", Asked::Figure(3.0)).is_none());
        let verdict = one("rate", Asked::Figure(50.0)).unwrap();
        assert_eq!(verdict.peer, "others 30.0 (× 2.00)", "the best of them");
    }
}
