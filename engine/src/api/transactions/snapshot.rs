//! The encoding of the replicated state, in the postcard format.

use std::collections::BTreeMap;

use super::coordinator::Open;
use super::locks::Request;
use super::{Transactions, message};
use crate::api::error::RestoreError;
use crate::plant::Plant;

/// The first byte of the encoded state.
const FORMAT: u8 = 1;
/// The same state, followed by the last early commits. Written only if there are any.
const EARLY_FORMAT: u8 = 2;

impl Transactions {
    /// Appends the replicated state, for a snapshot or a digest.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let requests = Vec::from_iter(self.locks.iter().map(|(_, request)| request));
        let format = if self.last_early_commits.is_empty() { FORMAT } else { EARLY_FORMAT };
        message::put(out, &(format, self.last_number, &self.open, requests));
        if format == EARLY_FORMAT {
            message::put(out, &self.last_early_commits);
        }
    }

    /// Replaces the state with the output of [`Transactions::encode`] at the start of `bytes`.
    /// Returns the bytes after it.
    ///
    /// # Errors
    /// If the encoding is malformed or truncated. The state is unchanged.
    pub fn restore<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], RestoreError> {
        const MALFORMED: RestoreError = RestoreError("malformed transaction state");
        let ((format, last_number, open, requests), rest) =
            postcard::take_from_bytes::<(u8, u64, BTreeMap<u64, Open>, Vec<Request>)>(bytes)
                .or(Err(MALFORMED))?;
        let (last_early_commits, rest) = match format {
            FORMAT => (BTreeMap::new(), rest),
            EARLY_FORMAT => postcard::take_from_bytes(rest).or(Err(MALFORMED))?,
            _ => return Err(MALFORMED),
        };
        *self = Self { last_number, last_early_commits, ..Self::new(self.group, self.tag) };
        open.into_iter().for_each(|(number, open)| self.store(number, open));
        if !Plant::LocksNotRestored.is_enabled() {
            for request in requests {
                self.locks.push(request);
            }
        }
        Ok(rest)
    }
}
