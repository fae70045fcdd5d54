//! The messages between a coordinator and its participants, in the postcard format.
//!
//! The order of variants and fields is a part of the format.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A byte string that is encoded with one copy rather than byte by byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Blob(pub(super) Bytes);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(Bytes::copy_from_slice(bytes)))
    }
}

/// Decodes byte strings into one allocation.
fn shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Blob>, D::Error> {
    let all = Vec::<&[u8]>::deserialize(deserializer)?;
    let mut rest = Bytes::from(all.concat());
    Ok(all.iter().map(|one| Blob(rest.split_to(one.len()))).collect())
}

/// A message about the transaction `id` of the coordinator.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) id: u64,
    pub(super) body: Body,
}

/// A participant can be asked for its locks again after a `Release`. `attempt` tells the replies
/// to these requests apart.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Body {
    Lock {
        attempt: u32,
        #[serde(deserialize_with = "shared")]
        keys: Vec<Blob>,
        input: Blob,
    },
    /// Withdraws a `Lock`, whether it is granted or not.
    Release,
    /// Runs the work.
    Commit { work: Blob, mode: CommitMode },
    /// The `Lock` waits for other requests. Repeated at each timer command while its queue moves.
    Queued { attempt: u32 },
    /// The vote is `None` if it is too large.
    Locked { attempt: u32, vote: Option<Blob> },
    /// The participant holds no locks, and the transaction ends with this reply.
    Refused { attempt: u32, reply: Blob },
    /// The result is `None` if it is too large or not needed.
    Done { result: Option<Blob> },
    /// The `Lock` of attempt 1, as a datagram.
    EarlyLock {
        #[serde(deserialize_with = "shared")]
        keys: Vec<Blob>,
        input: Blob,
    },
    /// A `Lock` that keeps the place of the transaction's granted request, if it can.
    Relock {
        attempt: u32,
        #[serde(deserialize_with = "shared")]
        keys: Vec<Blob>,
        input: Blob,
    },
}

/// What a participant does after the work of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CommitMode {
    /// Releases its locks, and sends the result.
    Release,
    /// Sends the result, and keeps its locks until a [`Body::Release`].
    KeepLocks,
    /// Releases its locks. The caller has its reply, so `Done` has no result and may wait for the
    /// next message. Only for transactions with early locks.
    Unawaited,
}

/// Appends a value in the postcard format.
pub(super) fn put(out: &mut Vec<u8>, value: &impl Serialize) {
    let written = postcard::to_io(value, out);
    assert!(written.is_ok(), "postcard cannot encode this type");
}
