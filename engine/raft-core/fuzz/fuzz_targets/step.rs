//! Searches for bytes that, as interpreted by `play`, violate an invariant or cause a panic.
//!
//! Needs a nightly toolchain and `cargo install cargo-fuzz`; from `engine/raft-core`:
//!
//! ```text
//! cargo +nightly fuzz run -s none step fuzz/corpus/step tests/corpus -- \
//!     -max_len=1024 -max_total_time=600
//! cargo +nightly fuzz run -s none step fuzz/artifacts/step/crash-...    # one finding again
//! cargo +nightly fuzz tmin -s none step fuzz/artifacts/step/crash-...   # the same, shorter
//! ```
//!
//! No sanitizer is used (`-s none`): the core has no unsafe code, and runs are much faster. Its
//! invariant checks are enabled, as in every fuzzing build. Turn each finding into a named test.
//!
//! Merge the smallest set of runs that covers every known edge into `tests/corpus`, which every
//! `cargo test` replays:
//!
//! ```text
//! cargo +nightly fuzz run -s none step tests/corpus fuzz/corpus/step -- \
//!     -set_cover_merge=1 -use_counters=0 -max_len=1024
//! ```
//!
//! Merge again whenever `play` changes how it interprets the bytes.
#![no_main]

#[path = "../../tests/common/mod.rs"]
mod common;
#[path = "../play/mod.rs"]
mod play;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    play::run(bytes);
});
