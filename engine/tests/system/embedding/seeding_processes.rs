//! Restores and recovers the released example's store on real processes. The test's own process
//! is node 1.
//!
//! `TEST_SCALE` is the size of the state in megabytes.

use std::net::SocketAddr;
use std::process::Command;
use std::{env, fs, thread};

use engine::{ClusterAdmin, ClusterAdminError, Cut, CutReader, DiskStateMachine};
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::settings::scaled;

use super::store::Store;
use super::*;
use crate::support::metric;

/// Set for a node process, with one argument of `start_node` per line.
const NODE_VARIABLE: &str = "SEEDING_NODE";
const VALUE_BYTES: usize = 50_000;

/// Starts a node without groups. `args` has its ID, its directory and all peer addresses.
fn start_node(args: &[String]) -> Engine {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let config = small(server::config(&args[0], &args[1], &args[2..]).unwrap());
    let builder = Engine::builder(EngineConfig { groups: Vec::new(), ..config });
    builder.disk_state_machine(Store::open).start().unwrap()
}

/// In a node process, runs the node until it is killed.
fn serve_if_node() {
    if let Ok(args) = env::var(NODE_VARIABLE) {
        let _engine = start_node(&Vec::from_iter(args.lines().map(str::to_owned)));
        loop {
            thread::park();
        }
    }
}

fn node_arguments(node: u64, dir: &TempDir, peers: &[SocketAddr]) -> Vec<String> {
    let own = [node.to_string(), dir.path().join(node.to_string()).display().to_string()];
    own.into_iter().chain(peers.iter().map(SocketAddr::to_string)).collect()
}

struct Nodes {
    first: Engine,
    others: Vec<Process>,
    peers: Vec<SocketAddr>,
    dir: TempDir,
}

impl Nodes {
    fn start() -> Self {
        let (peers, dir) = (addresses(3), temp_dir());
        let first = start_node(&node_arguments(1, &dir, &peers));
        let mut nodes = Self { first, others: Vec::new(), peers, dir };
        nodes.start_others();
        nodes
    }

    /// Starts a cluster whose only group has some keys.
    fn filled() -> Self {
        let nodes = Self::start();
        nodes.admin().create_group(GROUP.number(), &FOUNDERS).unwrap();
        (0..scaled(20_usize)).for_each(|key| nodes.put(&key.to_string()));
        nodes
    }

    fn start_others(&mut self) {
        for node in [2, 3] {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(test_support::own_arguments());
            command.env(NODE_VARIABLE, node_arguments(node, &self.dir, &self.peers).join("\n"));
            let log = self.path(&format!("{node}.log"));
            self.others.push(Process::spawn_appending(command, &log));
        }
        let client = self.first.client();
        for node in FOUNDERS {
            wait_for("the start", || client.admin_step(GROUP, AdminStep::nodes().on(node)).wait());
        }
    }

    fn kill_others(&mut self) {
        self.others.drain(..).for_each(|mut process| process.kill());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn admin(&self) -> ClusterAdmin {
        self.first.client().cluster_admin(TIMEOUT)
    }

    fn put(&self, key: &str) {
        let command = (range::Command::Put("v".repeat(VALUE_BYTES)), key);
        let command = postcard::to_stdvec(&command).unwrap();
        let client = self.first.client().forwarding();
        let reply = wait_for("the write", || client.write(GROUP, command.clone()).wait());
        assert_eq!(postcard::from_bytes::<range::Reply>(&reply).unwrap(), range::Reply::Done);
    }

    /// Returns the digest that this many replicas share.
    fn digest(&self, group: GroupId, replicas: usize) -> u64 {
        wait_for("the digests", || {
            let result = self.admin().compare_replicas(group).unwrap();
            assert!(!result.has_diverged(), "{result:?}");
            result.digests.get(&NodeId(1)).copied().filter(|_| result.digests.len() == replicas)
        })
    }
}

#[test]
fn the_backup_of_a_cut_is_restored_into_a_new_cluster_without_logging_its_keys() {
    serve_if_node();
    let (source, dir) = (Nodes::filled(), temp_dir());
    let (digest, backup) = (source.digest(GROUP, 3), dir.path().join("backup"));
    let mut client = source.first.client();
    let cut = Cut::take(&mut client, TIMEOUT).unwrap();
    source.put("after the cut");
    let (at, mut scratch) = (&cut.groups()[0], Vec::<TempDir>::new());
    let open = || {
        scratch.push(temp_dir());
        Store::open(GROUP, scratch.last().unwrap().path())
    };
    let mut state = CutReader::new(&cut, &mut client).read_on_disk(at, open).unwrap();
    assert_eq!(state.digest().unwrap(), Some(digest));
    at.save_on_disk(&Store::open, &mut state, &backup).unwrap();
    drop(source);

    let mut target = Nodes::start();
    assert_eq!(target.admin().restore_group(GROUP, &FOUNDERS, &backup).unwrap(), GROUP);
    // One of them may still be receiving or restoring the state.
    target.kill_others();
    target.start_others();
    assert_eq!(target.digest(GROUP, 3), digest);
    let logged = || metric(&target.first, "wal_payload_bytes") as usize;
    assert!(logged() < VALUE_BYTES, "{} bytes were logged", logged());
    target.put("after the restore");
    wait_for("the metric", || logged() >= VALUE_BYTES);
}

#[test]
fn a_group_outlives_two_of_three_disks_and_their_return() {
    serve_if_node();
    let mut nodes = Nodes::filled();
    let (admin, file, before) = (nodes.admin(), nodes.path("survivor"), nodes.digest(GROUP, 3));
    let recover = || admin.recover_group(GROUP, &FOUNDERS[..1], &file);
    assert!(matches!(recover(), Err(ClusterAdminError::HasQuorum(GROUP))));

    nodes.kill_others();
    let disks =
        [2, 3].map(|it: u64| (nodes.path(&it.to_string()), nodes.path(&format!("lost-{it}"))));
    disks.iter().for_each(|(data, lost)| fs::rename(data, lost).unwrap());
    let recovery = recover().unwrap();
    assert_eq!(nodes.digest(recovery.group, 1), before);
    nodes.put("after the recovery");
    let after = nodes.digest(recovery.group, 1);
    assert_ne!(after, before);

    // The two old replicas are a quorum of the old generation.
    disks.iter().for_each(|(data, lost)| fs::rename(lost, data).unwrap());
    nodes.start_others();
    wait_for("their deletion", || admin.observe().unwrap().into_keys().eq([recovery.group]));
    for node in &FOUNDERS[1..] {
        admin.change_replicas(recovery.group, Some(*node), None).unwrap();
    }
    assert_eq!(recover().unwrap(), recovery);
    assert_eq!(nodes.digest(recovery.group, 3), after);
}
