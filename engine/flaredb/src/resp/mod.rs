//! The Redis serialization protocol, versions 2 and 3, without any I/O.

pub mod number;
pub mod parser;
pub mod reply;
pub mod writer;

pub(crate) use flaredb_lua::{ReadError, Reader, Token};
pub use parser::{Args, KeptArgs, Limits, Parser, ProtocolError};
pub use writer::{Version, Writer};
