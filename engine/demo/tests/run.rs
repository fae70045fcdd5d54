//! The README's first command.

use std::process::Command;

const DEMO: &str = env!("CARGO_BIN_EXE_engine-demo");

#[test]
fn the_demo_survives_a_kill_and_finds_every_write() {
    let output = Command::new(DEMO).args(["12", "1"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("acknowledged writes are there") && !text.contains("All 0 "), "{text}");
    assert!(!text.contains("led 0 groups"), "{text}");
    assert!(text.ends_with("All three replicas of each group are equal.\n"), "{text}");
}

#[test]
fn invalid_arguments_print_the_usage() {
    for arguments in [&["0"][..], &["many"], &["48", "0"], &["48", "3", "extra"]] {
        let output = Command::new(DEMO).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(output.stderr.starts_with(b"Usage:"), "{output:?}");
    }
}
