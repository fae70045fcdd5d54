//! Compatibility with the released command line. See `engine/docs/COMPATIBILITY.md`.

use std::process::Command;

use test_support::process::run;
use test_support::release::assert_supported;

const SIM: &str = env!("CARGO_BIN_EXE_sim");

/// Returns a command line for each value of `--plant` that the help of a subcommand lists.
fn listed_plants(subcommand: &str) -> Vec<String> {
    let help = run(Command::new(SIM).args([subcommand, "-h"]));
    let after_flag = help.split_once("--plant <PLANT>").unwrap().1;
    let values = after_flag.split_once("values:").unwrap().1.split_once(']').unwrap().0;
    values.split(',').map(|value| format!("{subcommand} --plant={}", value.trim())).collect()
}

#[test]
fn released_command_lines_parse() {
    // Hundreds of lines name a planted bug, and a process for each would take seconds.
    let listed = ["run", "swarm", "replay", "beyond", "plants"].map(listed_plants).concat();
    assert_supported("cli.txt", "--no-such-flag", |line| {
        // clap validates from left to right and exits at `-h`, so no command runs.
        let parse = || Command::new(SIM).args(line.split(' ')).arg("-h").output().unwrap();
        listed.iter().any(|it| it == line) || parse().status.success()
    });
}
