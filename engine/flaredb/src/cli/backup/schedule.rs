//! Scheduled backups: a thread of `flaredb start` that saves the whole cluster to a directory.
//!
//! It reads a consistent cut over the peer connections, so it needs no client credentials. The
//! directory is its only state: a backup is due one interval after the newest file.

use std::error::Error;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use bytes::Bytes;
use engine::{Client, Cut, CutError, CutTransport, GroupId, Outcome, RequestError};
use server_common::backup_names::unix_seconds;
use server_common::backup_pace::{BackupPace, START_DELAY};

use super::cut::{ATTEMPTS_FOR, CutWriter};
use super::directory::{Directory, Lacks};
use super::output::Output;
use super::user_source::UserSource;
use crate::config::Config;
use crate::rdb::FieldTtl;
use crate::server::node::Node;
use crate::server::periodic::{Periodic, Thread};
use crate::slots::SlotMap;
use crate::state::Server;

/// The shards get nine tenths of a CPU that they share with a backup.
const NICENESS: i32 = 10;

/// Publishes the schedule and the newest backup, so that a restarted node never reports none.
pub(crate) fn load(config: &Config, server: &Server) {
    let values = &config.values;
    if let Some(path) = values.backup_dir.clone() {
        let newest = Directory::new(path, &config.cluster, config.node).newest(unix_seconds());
        server.backups().note_schedule(values.backup_interval, newest);
    }
}

/// Starts the thread if `backup_dir` is set. Dropping it abandons a running backup.
pub(crate) fn start(config: &Config, node: &Node) -> io::Result<Option<Periodic>> {
    let values = &config.values;
    let Some(path) = values.backup_dir.clone() else { return Ok(None) };
    let ((client, server), (stop, stopped)) = (node.handles(), mpsc::channel());
    let schedule = Schedule {
        directory: Directory::new(path, &config.cluster, config.node),
        interval: values.backup_interval,
        keep: values.backup_keep,
        writer: CutWriter::new(SlotMap::new(config.groups), config.cluster_id(), FieldTtl::Redis),
        link: Link { client: client.forwarding(), stopped },
        server,
    };
    Thread::spawn("backup", stop, move || schedule.run()).map(Some)
}

/// The node's client, which fails once the thread is told to stop.
struct Link {
    client: Client,
    stopped: Receiver<()>,
}

impl Link {
    fn is_stopped(&self) -> bool {
        self.stopped.try_recv() != Err(TryRecvError::Empty)
    }
}

impl CutTransport for Link {
    fn request(&mut self, address: GroupId, request: Bytes) -> Outcome {
        if self.is_stopped() {
            return Err(RequestError::Stopped);
        }
        self.client.request(address, request)
    }

    fn for_renewals(&self) -> Option<Box<dyn CutTransport + Send>> {
        self.client.for_renewals()
    }
}

struct Schedule {
    directory: Directory,
    interval: Duration,
    keep: usize,
    writer: CutWriter,
    link: Link,
    server: Arc<Server>,
}

impl Schedule {
    fn run(mut self) {
        // On Linux, this affects only the calling thread.
        if let Err(error) = rustix::process::nice(NICENESS) {
            tracing::warn!(%error, "failed to lower the priority of the backup thread");
        }
        let (mut pause, mut pace) = (START_DELAY, BackupPace::new(self.interval));
        while self.link.stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let now = unix_seconds();
            // The attempt that follows reports an unreadable directory.
            let newest = self.directory.newest(now);
            self.server.backups().note_schedule(self.interval, newest);
            pause = pace.until_due(newest, now);
            if !pause.is_zero() {
                continue;
            }
            self.server.backups().note_start();
            let result = self.save();
            self.server.backups().note_end(result.is_err());
            pause = match result {
                Ok(()) => pace.after_success(),
                Err(_) if self.link.is_stopped() => return,
                Err(error) => pace.after_failure(&error),
            };
        }
    }

    fn save(&mut self) -> Result<(), Box<dyn Error>> {
        let time = unix_seconds();
        let path = self.directory.file(time);
        let failed = |error| format!("cannot write {}: {error}", path.display());
        self.directory.prepare().map_err(failed)?;
        let mut is_partial = false;
        let cut = match Cut::take(&mut self.link, ATTEMPTS_FOR) {
            Err(CutError::NoLeader(group))
                if self.server.slot_table().slots_of(group).is_empty() =>
            {
                is_partial = true;
                Cut::take_available(&mut self.link, ATTEMPTS_FOR)
            }
            result => result,
        };
        let cut = cut.map_err(|error| format!("no consistent cut: {error}"))?;
        let mut users = UserSource::of_node(&self.server.users());
        if !is_partial {
            users.expect_all_groups();
        }
        let write = |out: &mut dyn Write| self.writer.write(&cut, &mut self.link, &mut users, out);
        let saved = Output::replacing(path.clone()).write(write)?;
        tracing::info!(keys = saved.keys, file = %path.display(), "scheduled backup finished");
        let users = users.acknowledged().inspect_err(|why| {
            tracing::warn!(
                "scheduled backup has no users: cannot read their home group, and {why}"
            );
        });
        let lacks = Lacks { keys: saved.keys == 0, users: users.is_err() };
        if let Err(error) = self.directory.prune(time, self.keep, lacks) {
            tracing::warn!(%error, "failed to delete an old backup");
        }
        Ok(())
    }
}
