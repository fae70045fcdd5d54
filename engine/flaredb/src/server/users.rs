//! The thread that runs a node's [`Replicator`], and the file with its copy of the user table.
//!
//! The file has the byte 1, a [`Stored`] in postcard's format, and a hash of both (8 bytes).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use engine::{Client, GroupId, LogSync, NodeId, Pending, RequestError};
use server_common::atomic_file;

use super::home::HomeCreator;
use super::periodic::Thread;
use crate::acl::replication::{Cluster, Effects, Outcome, Replicator, Report, Stored};
use crate::acl::{PasswordHash, Standing, Users};
use crate::config::Config;
use crate::kv::users::{Table, Update};
use crate::kv::{Answer, hash};
use crate::register::home;
use crate::state::Server;
use crate::state::users::{Input, TAG};

const FILE: &str = "USERS";
const FORMAT: u8 = 1;

#[derive(Debug)]
struct UserFile {
    directory: PathBuf,
    /// From the cluster ID, so that the file of another cluster is invalid.
    seed: u64,
}

/// Returns the latest users in the data directories of a cluster's stopped nodes, or in the
/// `replayed` tables of its home groups.
pub(crate) fn salvage<'a>(
    directories: impl Iterator<Item = &'a Path>,
    cluster_id: u128,
    replayed: Vec<Table>,
) -> Users {
    let stored = directories.filter_map(|directory| UserFile::new(directory, cluster_id).load());
    let table = stored
        .map(Stored::into_table)
        .chain(replayed)
        .max_by_key(Table::version)
        .unwrap_or_default();
    Users::new(None).with_table(&table, Standing::Unconfirmed, false)
}

impl UserFile {
    fn new(directory: &Path, cluster_id: u128) -> Self {
        Self { directory: directory.into(), seed: hash(0, &cluster_id.to_le_bytes()) }
    }

    /// Without a valid file, the node learns the users from its peers.
    fn load(&self) -> Option<Stored> {
        // The file may be a remnant in a directory that was otherwise wiped.
        engine::shards_of(&self.directory)?;
        let bytes = fs::read(self.directory.join(FILE)).ok()?;
        let body = bytes.split_last_chunk().filter(|(body, sum)| self.checksum(body) == **sum);
        let stored = body.and_then(|it| postcard::from_bytes(it.0.strip_prefix(&[FORMAT])?).ok());
        if stored.is_none() {
            tracing::warn!("ignoring the file {FILE}: it is corrupt or belongs to another cluster");
        }
        stored
    }

    fn checksum(&self, body: &[u8]) -> [u8; 8] {
        hash(self.seed, body).to_le_bytes()
    }

    fn store(&self, stored: &Stored) -> io::Result<()> {
        let mut bytes = postcard::to_extend(stored, vec![FORMAT]).map_err(io::Error::other)?;
        bytes.extend(self.checksum(&bytes));
        atomic_file::replace(&self.directory.join(FILE), 0o600, &bytes)
    }

    /// Writes each state and reports the result. It has its own thread, because the disk may hang.
    fn store_all(&self, states: Receiver<Stored>, server: &Server) {
        let mut has_failed = false;
        for stored in states {
            let result = self.store(&stored);
            if let (false, Err(error)) =
                (std::mem::replace(&mut has_failed, result.is_err()), result)
            {
                tracing::warn!(%error, "failed to write the file {FILE}; retrying");
            }
            server.send_user_input(Input::Stored { is_durable: !has_failed });
        }
    }
}

/// Stops the thread when it is dropped.
#[derive(Debug)]
pub(super) struct Stop(Arc<Server>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.send_user_input(Input::Stop);
    }
}

/// The replication of users, before its thread runs.
pub(super) struct Replication {
    replicator: Replicator,
    inputs: Receiver<Input>,
    file: UserFile,
}

impl Replication {
    /// Makes the server enforce the stored users. Call it before clients can connect.
    pub(super) fn load(server: &Server, config: &Config) -> Self {
        let (file, is_joining) =
            (UserFile::new(&config.data, config.cluster_id()), config.values.join);
        let started = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let password =
            config.values.password.as_ref().map(|text| PasswordHash::of(text.as_bytes()));
        let stored = file.load().unwrap_or_default();
        let replicator = Replicator::new((NodeId(config.node), started), stored, password);
        let (table, standing) = replicator.current();
        server.set_users(server.users().with_table(table, standing, is_joining));
        let (sender, inputs) = mpsc::channel();
        server.set_user_inputs(sender);
        Self { replicator, inputs, file }
    }

    pub(super) fn start(
        self,
        server: &Arc<Server>,
        engine: &engine::Engine,
    ) -> io::Result<Thread<Stop>> {
        let Self { mut replicator, inputs, file } = self;
        let (client, is_joining) = (engine.client(), engine.joins());
        let mut home_creator = HomeCreator::new(client.clone());
        let (stop, server, client) =
            (Stop(Arc::clone(server)), Arc::clone(server), client.forwarding());
        let ((writes, states), notified) = (mpsc::channel(), Arc::clone(&server));
        let _writer = Thread::spawn("users-file", (), move || file.store_all(states, &notified))?;
        let mut io = Io { server, client, is_joining, pending: None, writes, _writer };
        Thread::spawn("users", stop, move || {
            let mut pause = Duration::ZERO;
            loop {
                // Most outcomes come at once.
                let outcome =
                    io.pending.as_ref().map(|it| it.wait_timeout(Duration::from_millis(5)));
                let first = inputs.recv_timeout(outcome.as_ref().map_or(pause, |_| Duration::ZERO));
                let now_ms = io.client.view().uptime().as_millis() as u64;
                for input in first.into_iter().chain(inputs.try_iter()) {
                    match input {
                        Input::Report(from, report) => replicator.receive(from, report),
                        Input::Proposal(proposal) => replicator.propose(proposal),
                        Input::Stored { is_durable } => replicator.stored(is_durable, now_ms),
                        Input::Stop => return,
                    }
                }
                let cluster = io.cluster();
                if let Some(outcome) = outcome.flatten() {
                    io.pending = None;
                    replicator.outcome(decode(outcome), &cluster, now_ms);
                }
                replicator.poll(&cluster, now_ms, &mut io);
                // A home group whose creation was interrupted has no leader to confirm the users.
                let is_unconfirmed = replicator.current().1 == Standing::Unconfirmed;
                home_creator.poll(replicator.needs_home() || is_unconfirmed && cluster.has_home);
                pause = Duration::from_millis(replicator.pause_ms());
            }
        })
    }
}

fn decode(outcome: engine::Outcome) -> Outcome {
    let failed = |cause: &dyn std::fmt::Display| Outcome::Failed(format!("home group: {cause}"));
    match outcome.as_deref().map(Answer::decode) {
        Ok(Some(Answer::Bulk(table))) => {
            postcard::from_bytes(table).map_or_else(|error| failed(&error), Outcome::Table)
        }
        Ok(Some(Answer::Error(text))) => failed(&text.escape_ascii()),
        Ok(_) | Err(RequestError::Uncertain { .. }) => Outcome::Sent,
        Err(error) => failed(error),
    }
}

struct Io {
    server: Arc<Server>,
    client: Client,
    is_joining: bool,
    pending: Option<Pending>,
    writes: Sender<Stored>,
    /// Ends when `writes` is dropped, so it must follow that field.
    _writer: Thread<()>,
}

impl Io {
    fn cluster(&self) -> Cluster {
        let (view, messenger) = (self.client.view(), self.server.messenger());
        let (connections, mut connected) = (messenger.generation(), messenger.peers());
        let peers =
            Vec::from_iter(view.nodes().iter().map(|it| it.id).filter(|id| *id != view.node()));
        connected.retain(|id| peers.contains(id));
        let (has_home, applied) = (home(view).is_some(), self.server.applied_users_version());
        let is_outside = self.is_joining
            && !self.server.users().is_confirmed()
            && view.shards().iter().all(|shard| shard.groups.read() == 0);
        let may_block = view.log_sync() == LogSync::Blocking;
        Cluster { peers, connected, connections, is_outside, has_home, applied, may_block }
    }
}

impl Effects for Io {
    fn enforce(&mut self, table: &Table, standing: Standing) {
        self.server.set_users(self.server.users().with_table(table, standing, self.is_joining));
    }

    fn store(&mut self, stored: &Stored) {
        // The receiver outlives the sender.
        let _ = self.writes.send(stored.clone());
    }

    fn send(&mut self, to: NodeId, report: &Report) {
        // Writing to a vector cannot fail.
        self.server.send_to_node(to, postcard::to_extend(report, vec![TAG]).unwrap_or_default());
    }

    fn request(&mut self, update: Option<&Update>) {
        // If the group has just been destroyed, the request fails.
        let group = GroupId(home(self.client.view()).map_or(1, |id| id.number()));
        self.pending = Some(match update {
            Some(update) => self.client.write(group, update.encode()),
            None => self.client.read(group, Table::query()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_and_the_report_have_fixed_formats_and_a_corrupt_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let file = UserFile { directory: directory.path().into(), seed: 7 };
        let body = hex::decode("020101010102090301017503026f6e").unwrap();
        file.store(&postcard::from_bytes(&body).unwrap()).unwrap();
        let mut bytes = fs::read(directory.path().join(FILE)).unwrap();
        assert_eq!(bytes[..bytes.len() - 8], [&[FORMAT], &body[..]].concat());
        let report = postcard::to_extend(&Report::default(), vec![TAG]).unwrap();
        assert_eq!(report, [5, 0, 0, 0, 0, 0, 0, 0]);

        assert!(file.load().is_none(), "the directory has no identity");
        let identity = "cluster 7\nnode 1\nshards 1\nstore 1\nincarnation 1\n";
        fs::write(directory.path().join("NODE"), identity).unwrap();
        assert!(file.load().is_some());
        bytes[1] = 1;
        fs::write(directory.path().join(FILE), bytes).unwrap();
        assert!(file.load().is_none());
    }
}
