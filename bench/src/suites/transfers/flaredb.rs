//! The FlareDB cluster, its transfers, and the return to the same placement between them.

use std::fs;
use std::time::{Duration, Instant};

use super::dataset::Dataset;
use super::{LARGE_GROUPS, POLL, Scenario, Transfer, TransferArgs};
use crate::error::{BenchError, Context};
use crate::load::call;
use crate::network::{Addresses, Link};
use crate::peers::{Cluster, FlaredbMode, Peer, Setup};
use crate::wait::{in_parallel, poll};

/// The nodes that hold all replicas between transfers. A node's ID is its index plus 1.
const NODES: usize = 3;
/// The index of the node that loses its replicas, by a wipe or by a move.
const EMPTIED: usize = 2;
/// The index of the node that receives them in a move.
const SPARE: usize = 3;
/// The number of groups that `--loaded` adds.
const SMALL_GROUPS: usize = 6;
const SPLIT_GROUP: u64 = LARGE_GROUPS[0];
/// Nodes that have neither finished a snapshot nor written a MiB for this long are idle.
const SNAPSHOTS_IDLE: Duration = Duration::from_secs(3);
/// The time limit of the waits that do not depend on the size of the data.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Flaredb {
    cluster: Cluster,
    dataset: Dataset,
    /// The initial number of groups.
    groups: usize,
    /// The slots that a split moves, both ends included, and the number of keys in them.
    split_slots: (usize, usize),
    split_keys: u64,
    /// The indexes of the running nodes.
    running: Vec<usize>,
    /// The last transfer, until [`Flaredb::reset`] has undone it.
    last: Option<Transfer>,
    timeout: Duration,
}

impl Flaredb {
    /// Starts an empty cluster behind a relay without a delay.
    pub(super) fn start(args: &TransferArgs, scenario: &Scenario<'_>) -> Result<Self, BenchError> {
        let groups = LARGE_GROUPS.len() + if args.is_loaded() { SMALL_GROUPS } else { 0 };
        let settings =
            format!("cores = 1\ngroups = {groups}\nreplicas = 3\non_wal_corruption = \"repair\"");
        let has_spare = scenario.transfers.contains(&Transfer::Move);
        let mut cluster = Cluster::start(Setup {
            link: Some(Link::default()),
            spare_nodes: usize::from(has_spare),
            flaredb: FlaredbMode::Processes(settings),
            ..scenario.server.setup(Peer::Flaredb)
        })?;
        let mut running = Vec::from_iter(0..NODES);
        if has_spare {
            cluster.start_node(SPARE)?;
            cluster.wait_for_reply(SPARE, "PING", "PONG")?;
            let Addresses { peer, client, .. } = cluster.network().nodes()[SPARE];
            let line = format!("node add {} --peer {peer} --client {client}", SPARE + 1);
            cluster.admin(&line, CONTROL_TIMEOUT)?;
            running.push(SPARE);
        }

        let known = cluster.groups(0).unwrap_or_default();
        let slots: Option<Vec<(usize, usize)>> =
            LARGE_GROUPS.iter().map(|id| known.get(id).map(|group| group.slots)).collect();
        let slots = slots.ok_or_else(|| BenchError::Reply("INFO lacks group 1 or 2".to_owned()))?;
        let dataset = Dataset::new(&slots, scenario.bytes, super::VALUE_BYTES);
        let (first, last) = slots[0];
        let split_slots = ((first + last).div_ceil(2), last);
        let (split_keys, timeout) = (dataset.keys_in(split_slots), args.timeout());
        Ok(Self { cluster, dataset, groups, split_slots, split_keys, running, last: None, timeout })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(super) fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    pub(super) fn dataset(&self) -> &Dataset {
        &self.dataset
    }

    /// Restores the initial placement without a delay, applies `link`, and waits until the cluster
    /// is healthy and idle.
    pub(super) fn reset(&mut self, link: Link) -> Result<(), BenchError> {
        match self.last.take() {
            Some(Transfer::Move) => {
                self.set_link(Link::default())?;
                self.move_replicas(SPARE, EMPTIED)?;
            }
            Some(Transfer::Split) => {
                self.set_link(Link::default())?;
                // A split takes the lowest free group ID.
                let line = format!("group merge {} {SPLIT_GROUP}", self.groups + 1);
                self.cluster.admin(&line, self.timeout)?;
            }
            Some(Transfer::Repair) | None => {}
        }
        (0..NODES).try_for_each(|node| self.wait_for_keys(node))?;
        self.set_link(link)?;
        self.wait_for_idle_snapshots()?;
        self.wait_for_leaders()
    }

    /// Changes the link, and waits until the nodes have reconnected.
    fn set_link(&mut self, link: Link) -> Result<(), BenchError> {
        self.cluster.set_link(link)?;
        // A group can spare one of three voters only if the other two are connected and caught up.
        let is_safe_to_stop = |id: usize| {
            self.cluster.admin(&format!("node safe-to-stop {id}"), CONTROL_TIMEOUT).is_ok()
        };
        let what = "every group to have three caught-up voters (`flaredb admin node safe-to-stop`)";
        poll(what, POLL, self.timeout, || Ok((1..=NODES).all(is_safe_to_stop)))
    }

    /// Kills a node, removes its data, and waits until the others lead all groups.
    pub(super) fn wipe_node(&mut self) -> Result<(), BenchError> {
        self.cluster.server(EMPTIED).kill();
        self.running.retain(|&node| node != EMPTIED);
        let dir = self.cluster.data_dir(EMPTIED);
        fs::remove_dir_all(&dir).context(format!("removing {}", dir.display()))?;
        self.wait_for_leaders()
    }

    /// Runs a transfer to its end, and returns the number of keys that it has copied. A repair
    /// must follow [`Flaredb::wipe_node`].
    pub(super) fn transfer(&mut self, transfer: Transfer) -> Result<u64, BenchError> {
        self.last = Some(transfer);
        match transfer {
            Transfer::Repair => {
                self.cluster.start_node(EMPTIED)?;
                self.running.push(EMPTIED);
                self.wait_for_keys(EMPTIED)?;
                Ok(self.dataset.keys())
            }
            Transfer::Move => {
                self.move_replicas(EMPTIED, SPARE)?;
                Ok(self.dataset.keys())
            }
            Transfer::Split => {
                let line = format!("group split {SPLIT_GROUP} --slot {}", self.split_slots.0);
                self.cluster.admin(&line, self.timeout)?;
                Ok(self.split_keys)
            }
        }
    }

    /// Moves the large groups concurrently. `node replace` would also move the small ones.
    fn move_replicas(&mut self, from: usize, to: usize) -> Result<(), BenchError> {
        let (cluster, timeout) = (&self.cluster, self.timeout);
        in_parallel(LARGE_GROUPS, |group| {
            cluster.admin(&format!("group add-replica {group} {}", to + 1), timeout)?;
            cluster.admin(&format!("group remove-replica {group} {}", from + 1), timeout)
        })?;
        // A node that has held a group before reports its old key count until the restore ends.
        let has_applied = |group: u64| {
            let indexes =
                self.log_index(to, group, "applied").zip(self.log_index(0, group, "commit"));
            indexes.is_some_and(|(applied, commit)| applied >= commit)
        };
        let what = format!("node {} to apply the logs of groups 1 and 2", to + 1);
        poll(&what, POLL, timeout, || Ok(LARGE_GROUPS.into_iter().all(has_applied)))?;
        self.wait_for_keys(to)
    }

    /// Returns an index from a replica's status, which has fields such as `commit=75 applied=75`.
    fn log_index(&self, node: usize, group: u64, name: &str) -> Option<u64> {
        let line = format!("FLARE.ADMIN STATUS {group}");
        let status = call(self.cluster.client(node), &line).ok()?.text()?;
        let mut fields = status.split_whitespace().filter_map(|field| field.split_once('='));
        let (_, value) = fields.find(|(key, _)| *key == name)?;
        value.parse().ok()
    }

    /// Fails unless the new group of a split gets exactly the keys of its slots.
    pub(super) fn verify_split(&self) -> Result<(), BenchError> {
        let (slots, keys) = (self.split_slots, self.split_keys);
        poll(&format!("the new group to hold {keys} keys"), POLL, self.timeout, || {
            let groups = self.cluster.groups(0).unwrap_or_default();
            Ok(groups.values().any(|group| group.slots == slots && group.keys == keys))
        })
    }

    fn wait_for_keys(&mut self, node: usize) -> Result<(), BenchError> {
        let (keys, timeout) = (self.dataset.keys_per_group(), self.timeout);
        let what = format!("node {} to hold {keys} keys in each of groups 1 and 2", node + 1);
        poll(&what, POLL, timeout, || {
            self.cluster.server(node).check_running()?;
            let groups = self.cluster.groups(node).unwrap_or_default();
            Ok(LARGE_GROUPS.iter().all(|id| groups.get(id).is_some_and(|group| group.keys == keys)))
        })
    }

    /// Waits until the two nodes that never stop know a running leader of every group.
    fn wait_for_leaders(&self) -> Result<(), BenchError> {
        let ids = Vec::from_iter(self.running.iter().map(|node| node + 1));
        let knows_leaders = |node: usize| {
            let groups = self.cluster.groups(node);
            groups.is_some_and(|groups| groups.values().all(|group| ids.contains(&group.leader)))
        };
        poll("a leader of every group", POLL, CONTROL_TIMEOUT, || {
            Ok(knows_leaders(0) && knows_leaders(1))
        })
    }

    pub(super) fn wait_for_idle_snapshots(&self) -> Result<(), BenchError> {
        let (mut last, mut since) = ((0, 0), Instant::now());
        poll("the nodes to stop writing snapshots", POLL, self.timeout, || {
            let now = (self.counter("snapshots_taken")?, self.cluster.written_bytes() >> 20);
            if now != last {
                (last, since) = (now, Instant::now());
            }
            Ok(since.elapsed() >= SNAPSHOTS_IDLE)
        })
    }

    /// Returns the sum of an `INFO` field over the running nodes.
    pub(super) fn counter(&self, name: &str) -> Result<u64, BenchError> {
        let mut sum: Option<u64> = None;
        poll(&format!("every node to report {name}"), POLL, CONTROL_TIMEOUT, || {
            sum = self.running.iter().map(|&node| self.cluster.info_number(node, name)).sum();
            Ok(sum.is_some())
        })?;
        Ok(sum.unwrap_or_default())
    }

    /// Prints the end of each node's log, which is removed with the data.
    pub(super) fn print_logs(&mut self) {
        for &node in &self.running {
            eprintln!("\nlog of node {}:\n{}", node + 1, self.cluster.server(node).log_tail());
        }
    }
}
