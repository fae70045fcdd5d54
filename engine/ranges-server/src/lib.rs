//! Turns a [`Service`] into a server, with one call.
//!
//! ```no_run
//! fn main() -> std::process::ExitCode {
//!     ranges_server::run(ranges::kv::KeyValue)
//! }
//! ```
//!
//! The program has the commands `dev`, `start`, `status`, `admin`, `backup`, `restore` and
//! `generate`. Its nodes serve [remote clients](ranges::remote) in Rust, and HTTP with JSON for all
//! other languages. [`Program`] adds routes and commands. The manual is `docs/ranges/SERVER.md`.
//!
//! # Source layout
//!
//! | Module | Responsibility |
//! |---|---|
//! | `program` | The builder, and the dispatch of the command line |
//! | `cli` | The commands |
//! | `server` | A node with its ports and threads |
//! | `http` | The routes for clients, operators and probes |
//! | `backups` | Scheduled backups |
//! | `settings` | The configuration file |

#![forbid(unsafe_code)]

mod backups;
mod cli;
mod http;
mod program;
mod server;
mod settings;

use std::process::ExitCode;

/// The version of axum for [`Program::routes`].
pub use axum;
/// The version of clap for [`Program::command`].
pub use clap;
pub use program::Program;
use ranges::Service;

/// The error of a command. The program prints it, and exits with code 1.
pub type CommandError = Box<dyn std::error::Error>;

type Result<T = (), E = CommandError> = std::result::Result<T, E>;

/// Runs the command that the process was started with. Return the result from `main`.
pub fn run<S: Service>(service: S) -> ExitCode {
    Program::new(service).run()
}

/// Runs the examples of the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/ranges/SERVER.md")]
struct Manual;
