//! The released example `range_store`: a range-sharded key-value store on redb that uses only
//! `engine`. It is a fixture for the engine's on-disk formats, and for its system tests.
//!
//! `store` is the on-disk state machine, `range` its commands, and `server` the node.

mod range;
mod server;
mod store;

fn main() -> server::Result {
    tracing_subscriber::fmt::init();
    let [id, dir, client_addr, peers @ ..] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        return Err("usage: range_store ID DIRECTORY CLIENT_ADDRESS PEER_ADDRESS...".into());
    };
    server::run(server::config(id, dir, peers)?, client_addr)
}
