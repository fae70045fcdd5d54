//! An interpreter for scripts that drive a few replicas in one process and print what they do.
//!
//! Each line of a script is a command with its arguments, or a comment that begins with `#`.
//! Nothing happens implicitly: messages stay in the network until they are delivered or dropped,
//! time passes when a node is ticked, and a node's output is processed on command. A script prints
//! the same text on every machine. [`help::HELP`] lists the commands and the notation.
//!
//! The interpreter also checks the safety properties that span replicas (Election Safety, Log
//! Matching, Leader Completeness, State Machine Safety; thesis figure 3.2).

mod arguments;
mod changes;
mod disk;
pub(crate) mod help;
mod interpreter;
mod laws;
mod network;
mod node;
mod notation;
mod output;
mod setup;
mod turns;

pub(crate) use interpreter::Interpreter;
