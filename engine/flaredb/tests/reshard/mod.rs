//! Support for `cluster_reshard`.

pub(crate) mod checks;
pub(crate) mod clients;
pub(crate) mod dataset;
