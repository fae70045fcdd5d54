//! The `flaredb` program.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use engine::SmallIoPages;
use mimalloc::MiMalloc;

/// Every write allocates on one shard and frees on another; the allocator of the C library spends a
/// fifth of the processor on that.
#[global_allocator]
static ALLOCATOR: SmallIoPages<MiMalloc> = SmallIoPages::new(MiMalloc);

fn main() -> ExitCode {
    flaredb::cli::run()
}
