//! Stands for TLS with a cluster secret. A dialer names its secrets before its hello, and the
//! acceptor closes the connection unless it has one of them.

use bytes::{Buf, BytesMut};
use net::Channel;

/// The first byte of TLS, which no hello has.
const TLS_TAG: u8 = 0x16;

/// The cluster secrets of a process, one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Secrets(pub(crate) u8);

impl Secrets {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn shares(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Appends the bytes that open a dialed connection.
    pub(super) fn dial(self, channel: Channel, out: &mut Vec<u8>) {
        if channel == Channel::Authenticated {
            out.extend([TLS_TAG, self.0]);
        }
    }

    /// Consumes those bytes from an accepted connection. Returns `None` if more are needed.
    pub(super) fn accept(self, input: &mut BytesMut) -> Result<Option<Channel>, net::Refusal> {
        match input[..] {
            [] | [TLS_TAG] => Ok(None),
            [TLS_TAG, theirs, ..] if self.shares(Self(theirs)) => {
                input.advance(2);
                Ok(Some(Channel::Authenticated))
            }
            [TLS_TAG, ..] => Err(net::Refusal::NotOurs),
            _ => Ok(Some(Channel::Plaintext)),
        }
    }
}
