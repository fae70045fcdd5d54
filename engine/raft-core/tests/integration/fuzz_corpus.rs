//! Replays the fuzzer's corpus: each file in `corpus/` is one run. `fuzz/play` interprets the
//! bytes, and `fuzz/fuzz_targets/step.rs` explains how to find more.

use std::path::Path;

use crate::common::FailureLabel;
use crate::play;

#[test]
fn the_corpus_violates_no_invariant() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus");
    let mut tally = play::Tally::default();
    for file in std::fs::read_dir(folder).expect("a folder") {
        let path = file.expect("a file").path();
        let _label = FailureLabel(path.display().to_string());
        tally += play::run(&std::fs::read(&path).expect("readable"));
    }
    tally.assert_seen(&[
        "change of members",
        "established",
        "fault: two leaders",
        "leader crashed",
        "proposal lost",
        "read ready",
        "snapshot installed",
        "snapshot sent",
        "transfer aborted",
    ]);
}
