//! A [`Client`](crate::Client) in another process than the nodes.
//!
//! A node accepts such clients after [`NodeBuilder::serve`](crate::NodeBuilder::serve). [`connect`]
//! returns the same type as [`Node::client`](crate::Node::client), with all its calls. It sends
//! each request to the leader of its range. If a connection is lost, it repeats the request on
//! another node under an ID of its own, so a write is still applied at most once.
//!
//! ```no_run
//! use ranges::kv::{Get, KeyValue};
//! use ranges::remote::{ConnectOptions, connect};
//!
//! let options = ConnectOptions::new().token(std::env::var("TOKEN")?);
//! let kv = connect::<KeyValue>("db-0.example:7700,db-1.example:7700", options).wait()?;
//! println!("{:?}", kv.read("colour", Get).wait()?);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The manual is `docs/ranges/SERVER.md`.

// `dispatcher` and `responder` are the two ends of the protocol in `messages`. They perform no I/O,
// so the simulator runs them too. `connect` with `driver`, and `server`, give them sockets.
mod access;
mod channel;
mod connect;
mod dispatcher;
mod driver;
mod messages;
mod responder;
mod server;
#[cfg(test)]
mod tests;

pub use self::connect::{ConnectError, ConnectOptions, Connecting, connect};
pub use self::server::ServeOptions;
pub(crate) use self::server::Server;

/// The two ends of a connection, for the simulator, and the rules of access, for the server.
#[doc(hidden)]
pub mod bare {
    pub use super::access::{Denial, Origin, Trust, admit, check_tokens};
    pub use super::dispatcher::{Action, Dispatcher, Target};
    pub use super::messages::Member;
    pub use super::responder::{Clocks, Gateway, Responder};
    pub use crate::client::Role;
}
