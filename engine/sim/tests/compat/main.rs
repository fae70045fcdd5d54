//! Compatibility with the released command line. See `engine/docs/COMPATIBILITY.md`.

#![expect(clippy::unwrap_used, reason = "test code")]

#[path = "../../../tests/release/mod.rs"]
mod release;

#[test]
fn released_command_lines_parse() {
    release::assert_command_lines_parse(env!("CARGO_BIN_EXE_sim"));
}
