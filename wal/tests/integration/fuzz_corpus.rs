//! Replays every fuzzer input in `corpus/`. `fuzz/play` interprets the inputs, and
//! `fuzz/fuzz_targets/recover.rs` explains how to generate more.

#[path = "../../fuzz/play/mod.rs"]
mod play;

use std::path::Path;

#[test]
fn the_corpus_breaks_no_law() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus");
    let mut tally = play::Tally::default();
    for file in std::fs::read_dir(corpus).unwrap() {
        let path = file.unwrap().path();
        let guard = Guard(path.display().to_string());
        tally += play::run(&std::fs::read(&path).unwrap());
        std::mem::forget(guard);
    }
    eprintln!("{tally:#?}");
    tally.assert_seen(&[
        "continued",
        "crash",
        "mixed",
        "opened",
        "quarantined",
        "refused: batch",
        "refused: core",
        "refused: damaged header",
        "refused: features",
        "refused: hole",
        "refused: missing segment",
        "refused: record",
        "refused: store",
        "refused: stray segment",
        "refused: truncated",
        "refused: unknown record",
        "refused: version",
        "torn tail",
    ]);
}

/// Prints the name of the input file if a run panics.
struct Guard(String);

impl Drop for Guard {
    fn drop(&mut self) {
        eprintln!("failed with {}", self.0);
    }
}
