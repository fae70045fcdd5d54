//! Errors that invalidate a measurement.

use std::io;
use std::path::PathBuf;

use crate::load::Measured;

/// The reason a measurement has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("{program} is not on PATH; install it with: {install}")]
    Missing { program: &'static str, install: &'static str },
    #[error("{what}: {error}")]
    Io { what: String, error: io::Error },
    #[error("{server} {what}; its output is in {log}")]
    Server { server: &'static str, what: String, log: PathBuf },
    #[error("unexpected reply: {0}")]
    Reply(String),
    #[error("leaders moved during the run: {0}")]
    Moved(String),
    #[error("timed out after {seconds} s with {waiting} operations in flight")]
    Stalled { seconds: u64, waiting: usize },
    /// The rate in `measured` is a lower bound of the server's.
    #[error(
        "the load generator was the bottleneck: {threads} thread(s) used {cores:.2} cores; raise \
         --threads on a machine with spare cores"
    )]
    ClientBound { cores: f64, threads: usize, measured: Box<Measured> },
    #[error("consensus core failed: {0}")]
    Core(String),
    #[error("WAL failed: {0}")]
    Log(String),
    #[error("timed out after {seconds} s waiting for {what}")]
    Timeout { what: String, seconds: u64 },
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Usage(String),
}

/// Adds the failed operation to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, what: impl Into<String>) -> Result<T, BenchError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Into<String>) -> Result<T, BenchError> {
        self.map_err(|error| BenchError::Io { what: what.into(), error: error.into() })
    }
}
