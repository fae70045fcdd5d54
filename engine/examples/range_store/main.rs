//! A range-sharded key-value store on redb, with splits and node replacement. `docs/ON-DISK.md`
//! shows how to run it.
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
