//! Blocks the source's writes during a cut-over, and checks that no failover has lifted the block.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::error::{ImportError, Result};
use super::source::{Source, field};
use crate::resp::reply::Reply;
use crate::slots::SlotSet;

/// Every Sentinel subscribes to this channel on the servers that it monitors.
const SENTINEL_CHANNEL: &[u8] = b"__sentinel__:hello";

pub(super) struct Pause<'a> {
    source: &'a Source,
    shards: Vec<SlotSet>,
    duration: Duration,
    began: Instant,
    /// When it was last renewed.
    since: Instant,
    /// The replication ID of each shard when the pause began.
    ids: Vec<String>,
    paused: Vec<SocketAddr>,
}

impl<'a> Pause<'a> {
    /// Fails if a pause would not hold. Pauses nothing yet.
    pub(super) fn prepare(
        source: &'a Source,
        shards: Vec<SlotSet>,
        duration: Duration,
    ) -> Result<Self> {
        let (since, ids, paused) = (Instant::now(), Vec::new(), Vec::new());
        let pause = Self { source, shards, duration, began: since, since, ids, paused };
        for addr in source.replicas()? {
            source.ask(addr, &[b"INFO", b"server"]).map_err(|error| {
                ImportError::CutOver(format!(
                    "the pause must cover every replica: {error}. Make it reachable, or stop the \
                     application and omit --pause-source"
                ))
            })?;
        }
        pause.check_unmonitored().map(|()| pause)
    }

    pub(super) fn begin(&mut self) -> Result<()> {
        self.check_unmonitored()?;
        (self.ids, self.since) = (self.current_ids()?, Instant::now());
        self.began = self.since;
        self.send(self.primaries()?)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Starts the duration again. It now covers a cluster's replicas, which stay paused if they
    /// are promoted. An earlier pause would have kept them from applying the last writes.
    pub(super) fn renew(&mut self) -> Result<()> {
        let renewed = Instant::now();
        self.send([self.primaries()?, self.source.replicas()?].concat())?;
        self.check()?;
        self.since = renewed;
        Ok(())
    }

    /// Returns the time left, or fails if the source may have accepted writes.
    pub(super) fn check(&self) -> Result<Duration> {
        self.check_unmonitored()?;
        if self.current_ids()? != self.ids {
            return Err(ImportError::CutOver("the source has restarted or failed over".into()));
        }
        let left = self.duration.checked_sub(self.since.elapsed());
        left.ok_or_else(|| ImportError::CutOver("the pause has ended; raise --pause-source".into()))
    }

    /// Ends the pause. On a server that does not reply, it runs out.
    pub(super) fn cancel(&self) {
        for addr in &self.paused {
            let _ = self.source.ask(*addr, &[b"CLIENT", b"UNPAUSE"]);
        }
    }

    fn send(&mut self, servers: Vec<SocketAddr>) -> Result<()> {
        let ms = self.duration.as_millis().to_string();
        for addr in servers {
            self.paused.push(addr);
            self.source.ask(addr, &[b"CLIENT", b"PAUSE", ms.as_bytes(), b"WRITE"])?;
        }
        Ok(())
    }

    fn primaries(&self) -> Result<Vec<SocketAddr>> {
        self.shards.iter().map(|slots| self.source.primary(slots)).collect()
    }

    fn current_ids(&self) -> Result<Vec<String>> {
        self.shards.iter().map(|slots| Ok(self.source.position(slots)?.id().to_owned())).collect()
    }

    /// A pause blocks a Sentinel's `PUBLISH`, and so the `PING` behind it on that connection.
    fn check_unmonitored(&self) -> Result<()> {
        for addr in if self.source.is_cluster() { Vec::new() } else { self.primaries()? } {
            // A server without channels is checked without a further permission.
            if field(&self.source.ask(addr, &[b"INFO", b"stats"])?, "pubsub_channels") == Some("0")
            {
                continue;
            }
            let why = match self.source.request(addr, &[b"PUBSUB", b"NUMSUB", SENTINEL_CHANNEL])? {
                Reply::Array(pair) if matches!(pair[..], [_, Reply::Integer(0)]) => continue,
                Reply::Array(_) => format!(
                    "Sentinel monitors {addr}, and would replace a paused primary by one that \
                     accepts writes. Run SENTINEL REMOVE on every Sentinel"
                ),
                _ => format!(
                    "cannot tell whether Sentinel monitors {addr}, and would end the pause with a \
                     failover. Allow PUBSUB NUMSUB on the source"
                ),
            };
            let why = format!("{why}, or stop the application and omit --pause-source");
            return Err(ImportError::CutOver(why));
        }
        Ok(())
    }
}
