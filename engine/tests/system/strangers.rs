//! A program on the engine, as real processes on hosts of their own, admits no stranger.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{env, thread};

use engine::{ClusterSecret, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, StartError};
use tempfile::TempDir;
use test_support::hosts::Hosts;
use test_support::process::Process;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::cluster::start_counting;
use crate::support::{member, metric};

/// Set for a node process. Its lines are the node ID, its host, its directory and its secrets.
const NODE_VARIABLE: &str = "STRANGERS_NODE";
const OLD: &str = "the-old-secret-of-the-cluster-0123";
const NEW: &str = "the-new-secret-of-the-cluster-4567";
const GROUP: GroupId = GroupId(1);

/// Writes to the group for ever, and prints a report after each attempt.
fn run_node(arguments: &str) -> ! {
    let [id, host, data, secrets] = arguments.splitn(4, '\n').collect::<Vec<_>>()[..] else {
        panic!("{arguments}");
    };
    let (id, mut peers) = (id.parse().unwrap(), Hosts::peers());
    peers[id as usize - 1].set_ip([198, 18, 0, host.parse().unwrap()].into());
    let spec = |(id, peer_addr)| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    let config = EngineConfig {
        groups: vec![GroupSpec { id: GROUP, replicas: [1, 2, 3].map(NodeId).into() }],
        shards: 2,
        cluster_secret: (!secrets.is_empty()).then(|| ClusterSecret::new(secrets).unwrap()),
        insecure_peers: secrets.is_empty(),
        ..member(NodeId(id), (1..).zip(peers).map(spec).collect(), data)
    };
    let engine = start_counting(config).unwrap();
    let (client, view) = (engine.client().forwarding(), engine.view());
    let mut writes = 0;
    loop {
        writes += u64::from(client.write(GROUP, "command").wait().is_ok());
        let peers = (1..=3).filter(|peer| *peer != id && view.is_connected(NodeId(*peer))).count();
        let [applied, refused] = ["entries_applied", "peers_refused"].map(|it| metric(&engine, it));
        let warnings = view.security_warnings().len();
        println!("report {writes} {applied} {refused} {peers} {warnings} end");
        thread::sleep(Duration::from_millis(20));
    }
}

#[derive(Debug)]
struct Report {
    writes: u64,
    applied: u64,
    refused: u64,
    peers: u64,
    warnings: u64,
}

struct Node(Process);

impl Node {
    fn report(&self) -> Report {
        let parse = |line: &str| {
            let numbers = line.strip_prefix("report ")?.strip_suffix(" end")?.split(' ');
            let numbers = Vec::from_iter(numbers.map(|number| number.parse().unwrap()));
            let [writes, applied, refused, peers, warnings] = numbers.try_into().ok()?;
            Some(Report { writes, applied, refused, peers, warnings })
        };
        wait_for("a report", || self.0.output().lines().rev().find_map(parse))
    }

    #[track_caller]
    fn wait_until(&self, what: &str, holds: impl Fn(&Report) -> bool) {
        wait_for(what, || Some(self.report()).filter(&holds).ok_or_else(|| self.report()));
    }

    #[track_caller]
    fn wait_for_write_with(&self, peers: u64) {
        let before = self.report().writes;
        self.wait_until("a write", |report| report.peers == peers && report.writes > before);
    }
}

struct Site {
    members: [Option<Node>; 3],
    hosts: Hosts,
    dir: TempDir,
}

impl Site {
    fn spawn(&self, id: usize, host: usize, data: &Path, secrets: &[&str]) -> Node {
        let mut command = self.hosts.at(host, &env::current_exe().unwrap());
        let arguments = format!("{id}\n{host}\n{}\n{}", data.display(), secrets.join("\n"));
        command.args(test_support::own_arguments()).env(NODE_VARIABLE, arguments);
        Node(Process::spawn(command, &data.with_extension("log")))
    }

    fn restart(&mut self, id: usize, secrets: &[&str]) -> &Node {
        self.members[id - 1] = None;
        let node = self.spawn(id, id, &self.dir.path().join(id.to_string()), secrets);
        self.members[id - 1].insert(node)
    }

    /// Waits until the members that run have refused several calls of `stranger`.
    #[track_caller]
    fn assert_refused(&self, stranger: &Node) {
        for member in self.members.iter().flatten() {
            let before = member.report().refused;
            member.wait_until("refusals", |report| report.refused > before + 2);
            member.wait_for_write_with(1);
        }
        let report = stranger.report();
        assert_eq!((report.peers, report.writes), (0, 0), "{report:?}");
    }

    /// Starts a process as node 1, which is down, on an empty directory.
    #[track_caller]
    fn assert_shut_out(&self, host: usize, secrets: &[&str]) {
        let dir = temp_dir();
        let stranger = self.spawn(1, host, &dir.path().join("stranger"), secrets);
        self.assert_refused(&stranger);
        assert_eq!(stranger.report().applied, 0);
    }
}

#[test]
fn a_stranger_is_refused_while_a_cluster_gets_a_secret_and_while_it_rotates_it() {
    if let Ok(arguments) = env::var(NODE_VARIABLE) {
        run_node(&arguments);
    }
    assert!(Hosts::rerun_on(4).is_none_or(|status| status.success()));
    let Some(hosts) = Hosts::of_this_process() else { return };
    let mut site = Site { members: [None, None, None], hosts, dir: temp_dir() };
    (1..=3).for_each(|id| _ = site.restart(id, &[]));
    site.members.iter().flatten().for_each(|member| member.wait_for_write_with(2));

    site.restart(2, &[OLD]).wait_for_write_with(2);
    // A member that still lacks the secret may crash meanwhile.
    site.restart(1, &[]).wait_for_write_with(2);
    site.restart(3, &[OLD]).wait_for_write_with(2);
    site.members[0] = None;
    assert!(site.members.iter().flatten().all(|member| member.report().warnings == 1));
    site.assert_shut_out(4, &[]);
    site.assert_shut_out(1, &[]);
    site.restart(1, &[OLD]).wait_for_write_with(2);
    for member in site.members.iter().flatten() {
        member.wait_until("the end of the warning", |report| report.warnings == 0);
    }

    // Not even the member itself is accepted without the secret, also after a restart of its peers.
    site.members[0] = None;
    site.restart(2, &[OLD, NEW]).wait_for_write_with(1);
    site.assert_refused(&site.spawn(1, 1, &site.dir.path().join("1"), &[]));
    site.assert_shut_out(4, &["a-secret-of-another-cluster-890123"]);

    for (id, secrets) in [(1, &[OLD, NEW][..]), (3, &[NEW, OLD]), (2, &[NEW]), (3, &[NEW])] {
        site.restart(id, secrets).wait_for_write_with(2);
    }
    site.members[0] = None;
    site.assert_shut_out(4, &[OLD]);
    site.restart(1, &[NEW]).wait_for_write_with(2);
}

#[test]
fn an_open_peer_port_is_refused_before_anything_is_written() {
    let dir = temp_dir();
    let peer_addr = SocketAddr::from(([0, 0, 0, 0], test_support::ports::addresses(1)[0].port()));
    let nodes = vec![NodeSpec { id: NodeId(1), peer_addr, client_addr: None }];
    let open = member(NodeId(1), nodes, dir.path().join("data"));
    let refusal = start_counting(open.clone()).unwrap_err();
    assert!(matches!(refusal, StartError::OpenPeerPort(_)) && !open.data.exists(), "{refusal}");
}
