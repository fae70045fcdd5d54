//! The descriptions of invariants and planted bugs that `sim` prints.

use std::process::Command;

use test_support::process::run;

fn sim(arguments: &[&str]) -> String {
    run(Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments))
}

#[test]
fn every_invariant_that_the_source_names_is_listed() {
    // A string that is a name in title case, or starts with one and a colon.
    let pattern = r#""[A-Z][a-z]+( [A-Z][A-Za-z-]+)*(: |")"#;
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src");
    let listed = sim(&["invariants"]);
    for found in run(Command::new("grep").args(["-rohE", pattern, source])).lines() {
        let name = found.trim_matches(['"', ':', ' ']);
        assert!(listed.contains(&format!("\n  {name}: ")), "add {name} to `sim::INVARIANTS`");
    }
}

#[test]
fn the_help_shows_the_budget_and_flags_of_planted_bugs() {
    let help = Vec::from_iter(sim(&["plants", "--help"]).split_whitespace()).join(" ");
    for expected in [
        "forget-vote: The vote is lost on restart [budget: 400 seeds]",
        "in transit [budget: 60 seeds with --reshard --cuts]",
    ] {
        assert!(help.contains(expected), "{expected} is missing from: {help}");
    }
}

#[test]
fn the_replay_command_of_a_failed_run_names_its_planted_bug() {
    let arguments = ["run", "--seed", "2", "--plant", "refused-node-change-lost"];
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("sim replay --seed 2 --plant refused-node-change-lost "), "{text}");
}
