//! Searches for inputs whose disk, as built by `play`, makes recovery or inspection panic or
//! violate an invariant.
//!
//! Needs a nightly toolchain and `cargo install cargo-fuzz`. Run from `wal`:
//!
//! ```text
//! cargo +nightly fuzz run -s none recover fuzz/corpus/recover tests/corpus -- \
//!     -max_len=512 -max_total_time=600
//! cargo +nightly fuzz run -s none recover fuzz/artifacts/recover/crash-...    # reproduce
//! cargo +nightly fuzz tmin -s none recover fuzz/artifacts/recover/crash-...   # minimize
//! ```
//!
//! `-s none` disables the sanitizer, which is much faster. The only unsafe code under test is the
//! CRC32C intrinsics. Turn each finding into a named test.
//!
//! To merge a minimal set of inputs that covers every known edge into `tests/corpus`, which every
//! `cargo test` replays:
//!
//! ```text
//! cargo +nightly fuzz run -s none recover tests/corpus fuzz/corpus/recover -- \
//!     -set_cover_merge=1 -use_counters=0 -max_len=512
//! ```
//!
//! Merge again whenever the format or the interpretation of inputs in `play` changes.
#![no_main]

#[path = "../play/mod.rs"]
mod play;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    play::run(bytes);
});
