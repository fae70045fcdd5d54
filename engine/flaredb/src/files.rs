//! Atomic replacement of files.

pub(crate) use server_common::atomic_file::{replace, replace_with};
