//! Messages that carry their sender, and the data of a snapshot.

use alloc::vec::Vec;
use core::ops::Deref;

use crate::{InstallSnapshot, NodeId};

/// A request or reply with its sender. Dereferences to the body.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Envelope<T> {
    /// The sender.
    pub from: NodeId,
    /// The request or reply.
    pub body: T,
}

impl<T> Deref for Envelope<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

/// Defines [`Message`] from the variants of [`crate::Message`] that only lack a sender.
macro_rules! define_message {
    ($($variant:ident),*) => {
        /// A message between two replicas. To serialize it, see [`Message::into_parts`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Message {
            $(
                #[doc = concat!("See [`crate::", stringify!($variant), "`].")]
                $variant(Envelope<crate::$variant>),
            )*
            /// The metadata and the data of a snapshot.
            InstallSnapshot(Envelope<InstallSnapshot>, Vec<u8>),
        }

        impl Message {
            /// Returns the node that sent this message.
            #[must_use]
            pub const fn sender(&self) -> NodeId {
                match self {
                    $(Self::$variant(m) => m.from,)*
                    Self::InstallSnapshot(m, _) => m.from,
                }
            }

            /// Returns the sender, the body and the snapshot data, which is empty except in an
            /// `InstallSnapshot`. Transmit all three. `net::codec` encodes the body, whose fields
            /// are also public for other encodings.
            #[must_use]
            pub fn into_parts(self) -> (NodeId, crate::Message, Vec<u8>) {
                match self {
                    $(Self::$variant(m) => (m.from, crate::Message::$variant(m.body), Vec::new()),)*
                    Self::InstallSnapshot(m, data) => {
                        (m.from, crate::Message::InstallSnapshot(m.body), data)
                    }
                }
            }

            /// Rebuilds a message from the result of [`Message::into_parts`].
            #[must_use]
            pub fn from_parts(from: NodeId, body: crate::Message, snapshot_data: Vec<u8>) -> Self {
                match body {
                    $(crate::Message::$variant(body) => Self::$variant(Envelope { from, body }),)*
                    crate::Message::InstallSnapshot(body) => {
                        Self::InstallSnapshot(Envelope { from, body }, snapshot_data)
                    }
                }
            }
        }
    };
}

define_message! {
    PreVote, PreVoteReply, RequestVote, RequestVoteReply, AppendEntries, AppendEntriesReply,
    Heartbeat, HeartbeatReply, TimeoutNow
}
