//! A job queue under failures.
