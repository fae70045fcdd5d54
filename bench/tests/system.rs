//! Tests of the `bench` program.

use std::process::Command;

/// See `engine/docs/COMPATIBILITY.md`.
#[test]
fn released_command_lines_parse() {
    test_support::release::assert_command_lines_parse(env!("CARGO_BIN_EXE_bench"));
}

/// A wrong reply, or a measurement without operations, would fail the program.
#[test]
fn ycsb_runs_every_workload_and_judges_it() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges,unreplicated,bare --size cached --mib 5 --clients 24 \
                --millis 400 --rounds 1 --split-rate 100 --threads 2 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert_eq!(output.matches("≥ 0.5 × bare database").count(), 3, "{output}");
    assert!(output.contains("≤ 100 ms"), "{output}");
}
