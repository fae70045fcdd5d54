//! Compatibility with the released command line. See `engine/docs/COMPATIBILITY.md`.

#[test]
fn released_command_lines_parse() {
    test_support::release::assert_command_lines_parse(env!("CARGO_BIN_EXE_bench"));
}
