//! Writes that are repeated until they have a reply, and take effect once.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future;
use raft_core::GroupId;

use super::client::Client;
use crate::api::protocol::TIMER;
use crate::api::request::RequestError;
use crate::api::sessions::client::{Next, SessionClient, SessionError};
use crate::telemetry::blocking;

/// Sends one write at a time to any group, and repeats it through leader changes and crashes. The
/// state machine's [`Sessions`](crate::Sessions) applies it once, and keeps its reply.
///
/// Created by [`Client::session`]. Its first write to a group takes one more log entry, and so does
/// dropping it. For concurrent writes, use several sessions.
#[derive(Debug)]
pub struct Session {
    client: Client,
    prefix: &'static [u8],
    timeout: Duration,
    groups: BTreeMap<GroupId, SessionClient>,
}

impl Client {
    /// Returns a session for state machines whose [`Sessions`](crate::Sessions) have this `prefix`.
    /// No attempt at a write begins later than `timeout` after the first.
    #[must_use]
    pub fn session(&self, prefix: &'static [u8], timeout: Duration) -> Session {
        Session { client: self.forwarding(), prefix, timeout, groups: BTreeMap::new() }
    }
}

impl Session {
    /// Replicates a command exactly once, and returns the state machine's reply. Blocks.
    ///
    /// # Errors
    /// A [`SessionError`], which tells whether the write may have been applied. The session remains
    /// usable.
    pub fn write(&mut self, group: GroupId, command: &[u8]) -> Result<Bytes, SessionError> {
        if blocking::refuse("Session::write") {
            return Err(SessionError::WouldBlock);
        }
        future::block_on(self.repeat(group, command, std::thread::sleep))
    }

    /// Like [`Session::write`], on any executor. If the future is dropped, the write is
    /// [uncertain](SessionError::Uncertain).
    ///
    /// # Errors
    /// As for [`Session::write`].
    pub async fn write_async(
        &mut self,
        group: GroupId,
        command: &[u8],
    ) -> Result<Bytes, SessionError> {
        self.repeat(group, command, drop).await
    }

    /// `sleep` pauses between two attempts if the node is too busy to run a timer.
    async fn repeat(
        &mut self,
        group: GroupId,
        command: &[u8],
        sleep: fn(Duration),
    ) -> Result<Bytes, SessionError> {
        let open = || SessionClient::new(self.prefix, RandomState::new().hash_one(group));
        let (session, started) = (self.groups.entry(group).or_insert_with(open), Instant::now());
        session.begin_write();
        loop {
            let outcome = self.client.write(group, session.request(command)).await;
            let error = match session.receive(outcome) {
                Next::Finish(result) => return result,
                Next::Continue => continue,
                Next::Retry(error) => error,
            };
            // The timer completes after one tick.
            match self.client.read_stale(TIMER, "").await {
                Err(RequestError::Stopped) => return Err(error),
                _ if started.elapsed() >= self.timeout => return Err(error),
                Err(RequestError::Busy { retry_after }) => sleep(retry_after),
                _ => {}
            }
            future::yield_now().await;
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for (group, session) in std::mem::take(&mut self.groups) {
            // A record that this fails to free is evicted later.
            drop(session.close().map(|entry| self.client.write(group, entry)));
        }
    }
}
