//! Node 3 is down, and a fourth host starts the same program under its ID, on an empty directory.
//!
//! That host is the test's own. The program on the library is a copy of this test's binary.

use std::path::Path;
use std::time::Duration;
use std::{env, fs, thread};

use ranges::remote::{ConnectOptions, ServeOptions, connect};
use ranges::{Client, Node};
use tempfile::TempDir;
use test_support::hosts::Hosts;
use test_support::process::Process;
use test_support::wait::wait_for;

use crate::node::{PROGRAM, run, secret};
use crate::service::{Command, Store};

/// In a copy of the test: the configuration file of its node, and its address for clients.
const NODE: &str = "LIBRARY_NODE";
/// A node that is admitted serves requests within this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first peer port on the fourth host.
const FOURTH_PORT: u16 = 7200;

#[derive(Clone, Copy)]
enum Program {
    Server,
    Library,
}

struct Site {
    program: Program,
    hosts: Hosts,
    dir: TempDir,
    starts_on_fourth: u16,
}

/// In a copy of the test, runs a node until the process is killed.
fn serve_if_node() {
    let Ok(arguments) = env::var(NODE) else { return };
    let (file, address) = arguments.split_once(' ').unwrap();
    let config = toml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
    let options = ServeOptions::new(address.parse().unwrap());
    let options = options.token(secret(Path::new("."), "client"));
    let _node = Node::builder(config, Store).serve(options).start().unwrap();
    println!("the node is up");
    loop {
        thread::park();
    }
}

impl Site {
    /// `name` is that of the node's files. `settings` has its ID and the protection of its peers.
    fn spawn(&self, host: usize, name: &str, settings: &str, clients: &str) -> Process {
        let file = format!("{name}.toml");
        let mut text = format!("data = '{name}'\ncores = 1\n{settings}\n");
        for (id, peer) in (1..).zip(Hosts::peers()) {
            if !text.contains(&format!("nodes.{id} ")) {
                text += &format!("nodes.{id} = '{peer}'\n");
            }
        }
        let mut command = match self.program {
            Program::Server => {
                text += "client_token_file = 'client'\noperator_token_file = 'operator'\n";
                text += &format!("listen_client = '{clients}'\nlisten_http = '127.0.0.1:0'\n");
                let mut command = self.hosts.at(host, Path::new(PROGRAM));
                command.args(["start", "--config", &file]);
                command
            }
            Program::Library => {
                let mut command = self.hosts.at(host, &env::current_exe().unwrap());
                command.args(test_support::own_arguments()).env(NODE, format!("{file} {clients}"));
                command
            }
        };
        fs::write(self.dir.path().join(file), text).unwrap();
        command.current_dir(&self.dir);
        Process::spawn(command, &self.dir.path().join(format!("{name}.log")))
    }

    fn start_member(&self, id: usize, secret_file: &str) -> Process {
        let settings = format!("node = {id}\ncluster_secret_file = '{secret_file}'");
        let clients = Hosts::clients()[id - 1].to_string();
        let mut process = self.spawn(id, &format!("member-{id}"), &settings, &clients);
        process.wait_for_output("is up");
        process
    }

    /// Starts node 3 on the fourth host. Returns its process and its address for clients.
    fn spawn_fourth(&mut self, protection: &str) -> (Process, String) {
        self.starts_on_fourth += 1;
        let port = FOURTH_PORT + self.starts_on_fourth;
        let settings =
            format!("node = 3\nnodes.3 = '{}:{port}'\n{protection}", Hosts::relays()[0].ip());
        let clients = format!("127.0.0.1:{}", port + 100);
        (self.spawn(0, &format!("fourth-{port}"), &settings, &clients), clients)
    }

    fn connect(&self, address: &str) -> Client<Store> {
        let options = ConnectOptions::new().token(secret(self.dir.path(), "client"));
        wait_for("the node accepts clients", || connect(address, options.clone()).wait())
    }

    /// Tries without a secret and with a wrong one, while the members serve.
    fn assert_strangers_fail(&mut self, member: &Client<Store>, wrong_file: &str) {
        wait_for("the members serve", || member.read("key", ()).wait());
        let wrong = format!("cluster_secret_file = '{wrong_file}'");
        let strangers = ["insecure_peers = true", &wrong].map(|it| self.spawn_fourth(it));
        let clients = strangers.each_ref().map(|(_, address)| self.connect(address));
        let attempts = clients.each_ref().map(|client| {
            let client = client.with_timeout(ATTEMPT_TIMEOUT);
            [client.read("key", ()), client.write("key", Command::Put("overwritten".into()))]
        });
        for attempt in attempts.into_iter().flatten() {
            attempt.wait().unwrap_err();
        }
        assert_eq!(member.read("key", ()).wait(), Ok(Some("private".into())));
    }
}

fn only_the_secret_admits_a_node(program: Program) {
    let Some(hosts) = Hosts::enter() else { return };
    let mut site = Site { program, hosts, dir: test_support::temp_dir(), starts_on_fourth: 0 };
    let dir = site.dir.path().to_owned();
    run(&dir, "generate secret old new wrong client operator").unwrap();
    fs::write(dir.join("both"), [secret(&dir, "old"), secret(&dir, "new")].join("\n")).unwrap();
    let (mut unprotected, _) = site.spawn_fourth("");
    assert!(!unprotected.wait().success());
    assert!(unprotected.output().contains("cluster_secret_file"), "{}", unprotected.output());

    let mut members = [1, 2, 3].map(|id| site.start_member(id, "old"));
    let member = site.connect(&Hosts::clients()[0].to_string());
    wait_for("the cluster serves", || member.write("key", Command::Put("private".into())).wait());
    members[2].kill();
    let mut restart = |site: &Site, id: usize, secret_file| {
        members[id - 1].kill();
        members[id - 1] = site.start_member(id, secret_file);
    };
    site.assert_strangers_fail(&member, "wrong");
    restart(&site, 1, "both");
    site.assert_strangers_fail(&member, "wrong");
    for (id, secret_file) in [(2, "both"), (1, "new"), (2, "new")] {
        restart(&site, id, secret_file);
    }
    site.assert_strangers_fail(&member, "old");

    // Nothing but the secret has kept that host out.
    let (_process, address) = site.spawn_fourth("cluster_secret_file = 'new'");
    let admitted = site.connect(&address);
    assert_eq!(wait_for("it serves", || admitted.read("key", ()).wait()), Some("private".into()));
}

#[test]
fn a_stranger_gets_nothing_from_the_server() {
    only_the_secret_admits_a_node(Program::Server);
}

#[test]
fn a_stranger_gets_nothing_from_a_program_on_the_library() {
    serve_if_node();
    only_the_secret_admits_a_node(Program::Library);
}
