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
        // If a run panics, the last path in the output is its input.
        println!("{}", path.display());
        tally += play::run(&std::fs::read(&path).unwrap());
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
