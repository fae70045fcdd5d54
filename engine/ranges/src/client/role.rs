//! Keeps clients from the calls that delete data without asking the service.

use std::fmt::Display;

use crate::error::Failure;
use crate::router::Operation;

/// The rights of a caller. An operator may do all that a client may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Changes data only through the service's commands.
    Client,
    /// May also delete keys and failed commands directly.
    Operator,
}

impl Role {
    /// Logs an operation that bypasses the service, and refuses it unless `caller` is an operator.
    pub(crate) fn authorize(
        self,
        operation: &Operation,
        caller: &dyn Display,
    ) -> Result<(), Failure> {
        let quote = |key: &[u8]| format!("\"{}\"", key.escape_ascii());
        let call = match operation {
            Operation::Clear(keys) => {
                let end = keys.end().map(|end| quote(end)).unwrap_or_default();
                format!("delete_keys({}..{end})", quote(keys.start()))
            }
            Operation::Discard(failed) => format!("discard({})", quote(&failed.0)),
            _ => return Ok(()),
        };
        if self < Self::Operator {
            tracing::warn!(%caller, "refused {call}: the caller is no operator");
            return Err(Failure::Forbidden(format!(
                "{call} bypasses the service, and needs an operator's token; use one, or send a \
                 command of the service"
            )));
        }
        tracing::warn!(%caller, "running {call}");
        Ok(())
    }
}
