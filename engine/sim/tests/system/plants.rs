//! Checks that a few seeds detect each planted bug that names an invariant, through that invariant.
//! `sim plants` checks all bugs, through any invariant.

use sim::{Bug, Plant, Scenario};

use crate::seeds;

/// The tests, which divide the bugs by their workloads so that they can run in parallel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Group {
    /// The bugs that need no flag.
    Plain,
    Ranges,
    Splits,
    Leases,
    Transactions,
    Resharding,
    Others,
}

impl Group {
    fn of(bug: Bug) -> Self {
        match bug.baseline() {
            it if it.flags().is_empty() => Self::Plain,
            it if it.ranges => Self::Ranges,
            it if it.splits => Self::Splits,
            it if it.options.leases && !it.stalls => Self::Leases,
            it if it.transactions => Self::Transactions,
            it if it.reshard || it.autopilot => Self::Resharding,
            _ => Self::Others,
        }
    }

    fn bugs(self) -> impl Iterator<Item = Bug> {
        Bug::all().iter().copied().filter(move |bug| Self::of(*bug) == self)
    }

    /// Asserts that each bug with an invariant violates it within the seed budget.
    fn assert_found(self) {
        let bugs = Vec::from_iter(self.bugs().filter_map(|bug| Some((bug, bug.invariant()?))));
        assert!(!bugs.is_empty(), "{self:?} has no bugs");
        for (bug, invariant) in bugs {
            // The budgets of the plain bugs are for any invariant.
            let budget = if self == Self::Plain { 50 } else { bug.seeds() };
            let name = format!("{} violates {invariant}", variant_name(bug));
            seeds::assert_any(&name, planted(bug), budget, |run| {
                run.report.failure.as_ref().is_some_and(|failure| failure.law() == invariant)
            });
        }
    }
}

fn planted(bug: Bug) -> Scenario {
    Scenario::default().with_bug(bug)
}

/// Returns the name of a bug in `seeds.txt`, such as `ForgetVote` for `forget-vote`.
fn variant_name(bug: Bug) -> String {
    bug.to_string().split('-').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}

#[test]
fn plain_bugs_are_found() {
    Group::Plain.assert_found();
}

#[test]
fn range_bugs_are_found() {
    Group::Ranges.assert_found();
}

#[test]
fn split_bugs_are_found() {
    Group::Splits.assert_found();
}

#[test]
fn transaction_bugs_are_found() {
    Group::Transactions.assert_found();
}

#[test]
fn resharding_bugs_are_found() {
    Group::Resharding.assert_found();
}

#[test]
fn other_bugs_are_found() {
    Group::Others.assert_found();
}

/// A stale read violates either of two invariants.
#[test]
fn lease_bugs_are_found() {
    let bugs = Vec::from_iter(Group::Leases.bugs());
    assert!(!bugs.is_empty());
    for bug in bugs {
        let name = format!("{} causes a stale read", variant_name(bug));
        seeds::assert_any(&name, planted(bug), 300, |run| {
            let invariant = run.report.failure.as_ref().map(|failure| failure.law());
            matches!(invariant.as_deref(), Some("Linearizability" | "Strict Serializability"))
        });
    }
}

#[test]
fn what_depends_on_addresses_is_found() {
    let scenario = planted(Bug::Simulator(Plant::HashOrder));
    let differs = |seed| scenario.run(seed).report.hash != scenario.run_elsewhere(seed).report.hash;
    // Not every seed has a crash that closes several connections.
    assert!([10, 5, 3].into_iter().any(differs));
}

#[test]
fn a_rebuilt_replica_that_the_view_lacks_is_found() {
    let scenario = planted(Bug::Engine(engine::plant::Plant::RebuildNotPublished));
    seeds::assert_any("RebuildNotPublished hides a group", scenario, 50, |run| {
        let failure = run.report.failure.as_ref();
        failure.is_some_and(|f| f.law() == "View Lists Replicas" && f.what.ends_with("has None"))
    });
}
