//! The client's side of one session with one group, without I/O.

use bytes::Bytes;

use super::{ACCEPTED, CLOSE, OPEN, Request, UNKNOWN_SESSION, WRITE};
use crate::api::busy::BusyCause;
use crate::api::cut::take_words;
use crate::api::request::{Outcome, RequestError};
use crate::plant::Plant;

/// The reason that a write of a [`Session`](crate::Session) has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The write was not applied, and never will be.
    #[error(transparent)]
    NotApplied(RequestError),
    /// The group did not reply in time. The write may be applied once, but not after the session's
    /// next write to this group.
    #[error("the group did not reply in time; the write may have been applied")]
    Uncertain,
    /// The group evicted the session while the write was being repeated. It may have been applied.
    #[error("the session was evicted before the reply arrived; the write may have been applied")]
    Evicted,
    /// The reply does not come from [`Sessions::apply`](crate::Sessions::apply).
    #[error("malformed session reply; the state machine must use `Sessions` with the same prefix")]
    MalformedReply,
    /// The call would block a shard's thread. Nothing was sent.
    #[error("this call would block a shard's thread; await `write_async` instead")]
    WouldBlock,
}

/// What the caller does after an outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Finish(Result<Bytes, SessionError>),
    /// Send [`SessionClient::request`] at once.
    Continue,
    /// Send it after a pause, or give up with this error.
    Retry(SessionError),
}

#[derive(Debug)]
pub(crate) struct SessionClient {
    prefix: &'static [u8],
    nonce: u64,
    /// `None` until the session is open.
    session: Option<u64>,
    sequence: u64,
    /// An earlier attempt at the current write may have been applied.
    is_in_doubt: bool,
    /// The current write has found its session evicted.
    was_evicted: bool,
}

impl SessionClient {
    pub(crate) fn new(prefix: &'static [u8], nonce: u64) -> Self {
        Self { prefix, nonce, session: None, sequence: 0, is_in_doubt: false, was_evicted: false }
    }

    /// Begins the next write, and abandons the previous one.
    pub(crate) fn begin_write(&mut self) {
        (self.sequence, self.is_in_doubt, self.was_evicted) = (self.sequence + 1, false, false);
    }

    /// Returns the entry to send next for the current write.
    pub(crate) fn request(&self, command: &[u8]) -> Bytes {
        match self.session {
            Some(session) => self.encode(WRITE, session, command),
            None => self.encode(OPEN, 0, &[]),
        }
    }

    /// Returns the entry that frees the session's record, if it has one.
    pub(crate) fn close(self) -> Option<Bytes> {
        self.session.map(|session| self.encode(CLOSE, session, &[]))
    }

    fn encode(&self, kind: u8, session: u64, command: &[u8]) -> Bytes {
        let Self { prefix, nonce, sequence, .. } = *self;
        Request { kind, nonce, session, sequence, command }.encode(prefix)
    }

    /// Handles the outcome of the latest request.
    pub(crate) fn receive(&mut self, outcome: Outcome) -> Next {
        let reply = match outcome {
            Ok(reply) => reply,
            Err(error) => return self.fail(error),
        };
        match (reply.strip_prefix(self.prefix).and_then(<[u8]>::split_first), self.session) {
            (Some((&ACCEPTED, rest)), Some(_)) => Next::Finish(Ok(reply.slice_ref(rest))),
            (Some((&ACCEPTED, mut rest)), None) if rest.len() == 8 => {
                self.session = take_words(&mut rest).map(|[session]| session);
                Next::Continue
            }
            (Some((&UNKNOWN_SESSION, [])), Some(_)) => {
                self.session = None;
                if self.is_in_doubt && !Plant::WriteRepeatedInNewSession.is_enabled() {
                    return Next::Finish(Err(SessionError::Evicted));
                }
                if !std::mem::replace(&mut self.was_evicted, true) {
                    return Next::Continue;
                }
                // Other sessions fill the table faster than this one can use its record.
                Next::Retry(SessionError::NotApplied(BusyCause::Requests.error()))
            }
            _ => Next::Finish(Err(SessionError::MalformedReply)),
        }
    }

    fn fail(&mut self, mut error: RequestError) -> Next {
        if matches!(error, RequestError::Uncertain { .. }) {
            self.is_in_doubt |= self.session.is_some();
            error = RequestError::NoLeader;
        }
        let failure = if self.is_in_doubt {
            SessionError::Uncertain
        } else {
            SessionError::NotApplied(error)
        };
        // Forwarding has asked every node for an unknown group.
        let is_final = !error.is_retryable() || matches!(error, RequestError::UnknownGroup(_));
        if is_final { Next::Finish(Err(failure)) } else { Next::Retry(failure) }
    }
}
