//! The Lua 5.1 sandbox that runs scripts. It knows nothing about keys, groups or connections:
//! commands leave through [`Host`], and replies are RESP bytes.
//!
//! Each thread has one interpreter, created on first use. A script can neither leave state in it
//! nor exceed its [`Limits`]. See `engine/docs/flaredb/COMMANDS.md` and decision 0118, "The
//! sandbox uses Lua's C API and meters its own libraries".
//!
//! The crate is internal to `flaredb`, and its API may change in any version.
//!
//! | module | contents |
//! |---|---|
//! | `interpreter` | the environment, the cache of compiled scripts, and one run |
//! | `extensions` | `redis`, `cjson`, `cmsgpack`, `struct` and `bit` |
//! | `stdlib` | replacements for the standard functions that could crash, hang or leak state |
//! | `from_resp`, `to_resp`, `number`, `float` | conversions between Lua values and RESP |
//! | `reader` | the reader of RESP replies, which `flaredb` shares |
//! | `vm` | the Lua C API and the enforcement of limits |
//! | `api` | the types that callers use |

mod api;
mod extensions;
mod float;
mod from_resp;
mod interpreter;
mod number;
mod reader;
mod stdlib;
#[cfg(test)]
mod tests;
mod to_resp;
mod vm;

pub use api::{Flags, Host, Limits, Outcome, REDIS_VERSION, Script};
pub use float::Shortest;
pub use interpreter::{check, run};
pub use reader::{ReadError, Reader, Token};
