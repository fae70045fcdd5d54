//! Interoperability tests with the `etcd-client` crate.
//!
//! They need `protoc`, and the absolute path of a `chainfire` binary in `CHAINFIRE_BIN`. Linking
//! the server would build it a second time, because `etcd-client` changes its dependencies.
