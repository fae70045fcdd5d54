//! The result table of `bench core`.

use super::Rounds;
use crate::report::{Asked, Better, Figure, Figures, Goal, Role, shown};

/// Unit and direction of what more is better of, and of what less is.
pub(super) type Unit = (&'static str, Better);

/// What was measured so far, and what is asked of it.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) figures: Figures,
    pub(super) goals: Vec<Goal>,
}

impl Table {
    /// Prints and keeps what was measured of everyone, ours first.
    pub(super) fn add(&mut self, what: String, unit: Unit, asked: Option<Asked>, all: Vec<Rounds>) {
        let from = self.figures.0.len();
        for (nth, Rounds { core, rounds }) in all.into_iter().enumerate() {
            let role = if nth == 0 { Role::Ours } else { Role::Peer };
            self.figures.add(&what, (role, core), unit, rounds);
        }
        let Some((ours, peers)) = self.figures.0[from..].split_first() else {
            return;
        };
        print_line(&format!("{what}, {}", unit.0), &shown_range(ours), peers.first(), ours);
        for peer in peers.iter().skip(1) {
            print_line("", "", Some(peer), ours);
        }
        if let Some(asked) = asked {
            self.goals.push(Goal { what, who: super::OURS, asked });
        }
    }
}

fn print_line(what: &str, own: &str, peer: Option<&Figure>, ours: &Figure) {
    let (name, figure, ratio) = match peer {
        Some(peer) => {
            let ratio = ours.beside(peer).map_or_else(|| "-".to_owned(), |r| format!("{r:.2}"));
            (peer.who.as_str(), shown_range(peer), ratio)
        }
        None => ("-", "-".to_owned(), "-".to_owned()),
    };
    println!("{what:<44} {own:>24}  {name:<10} {figure:>24} {ratio:>9}");
}

/// The median and, if there was more than one round, the range.
fn shown_range(figure: &Figure) -> String {
    let middle = shown(figure.median());
    if figure.rounds.len() < 2 {
        return middle;
    }
    let (low, high) = figure.range();
    format!("{middle} ({}..{})", shown(low), shown(high))
}

/// Prints the heading.
pub(super) fn print_head() {
    println!(
        "{:<44} {:>24}  {:<10} {:>24} {:>9}",
        "measurement", "FlareDB", "peer", "peer result", "ratio"
    );
}

/// Prints what the figures mean.
pub(super) fn print_notes() {
    println!();
    println!("M/s: million entries per second committed on all three replicas; higher is better.");
    println!("For all other rows, lower is better. Allocations exclude the commands' payloads.");
    println!("ns per group: one tick of three replicas; heartbeat every 10 ticks (omnipaxos: 100)");
    println!("omnipaxos*: with batch_size set, which delays commands until a batch is full");
    println!("Method: bench/README.md");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::judge;

    #[test]
    fn a_row_is_kept_with_its_goal() {
        let of = |core, rounds: &[f64]| Rounds { core, rounds: rounds.to_vec() };
        let mut table = Table::default();
        let all = vec![of(super::super::OURS, &[4.0, 5.0]), of("b", &[2.0, 2.0])];
        table.add("x".to_owned(), ("M/s", Better::More), Some(Asked::Times(2.0, "b")), all);
        let verdicts = judge(&table.figures, &table.goals);
        assert!(
            verdicts[0].reached == Some(true) && verdicts[0].peer == "b 2.00 (× 2.25)",
            "{verdicts:?}"
        );
        assert_eq!(shown_range(&table.figures.0[0]), "4.50 (4.00..5.00)");
    }
}
