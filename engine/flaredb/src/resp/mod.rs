//! The Redis serialization protocol, versions 2 and 3, without any I/O.

pub(crate) mod number;
pub(crate) mod parser;
pub mod reply;
pub(crate) mod writer;

pub(crate) use flaredb_lua::{ReadError, Reader, Token};
pub(crate) use parser::{Args, KeptArgs, Limits, Parser, ProtocolError};
pub(crate) use writer::{Version, Writer};
