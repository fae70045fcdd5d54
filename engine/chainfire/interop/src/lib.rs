//! Interoperability tests with the `etcd-client` crate. Run `cargo test` here; needs `protoc`.
