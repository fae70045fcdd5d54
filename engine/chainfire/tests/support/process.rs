//! ChainFire nodes as processes that can be killed.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::client::Client;
use super::{PATIENCE, addresses, until};

/// The server under test. Set `CHAINFIRE_BIN` to an absolute path to test another build.
pub(crate) const PROGRAM: &str = match option_env!("CHAINFIRE_BIN") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_chainfire"),
};

/// Three nodes, each a process of its own.
pub(crate) struct Processes {
    folder: tempfile::TempDir,
    config: PathBuf,
    children: Vec<Option<Child>>,
    pub(crate) clients: Vec<SocketAddr>,
    /// The binary for nodes started from now on.
    pub(crate) program: PathBuf,
}

impl Processes {
    pub(crate) fn start() -> Self {
        Self::start_with("")
    }

    /// With more of a configuration than the nodes.
    pub(crate) fn start_with(more: &str) -> Self {
        let mut all = Self::prepare("test");
        let mut config = File::options().append(true).open(&all.config).unwrap();
        config.write_all(more.as_bytes()).unwrap();
        (0..3).for_each(|place| all.boot(place));
        all
    }

    /// Others, which begin with what is in a file that was saved.
    pub(crate) fn restored(file: &Path) -> Self {
        let same = Self::prepare("test").restore(0, file);
        assert!(String::from_utf8_lossy(&same.stderr).contains("of a cluster of this name"));
        Self::restored_as("again", file)
    }

    /// Restores a backup into a new cluster with this name and starts it.
    pub(crate) fn restored_as(cluster: &str, file: &Path) -> Self {
        let mut all = Self::prepare(cluster);
        for place in 0..3 {
            let done = all.restore(place, file);
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
            all.boot(place);
        }
        all
    }

    fn restore(&self, place: usize, file: &Path) -> Output {
        self.command("restore", place).arg("--from").arg(file).output().unwrap()
    }

    /// Writes the configuration without starting a node.
    pub(crate) fn prepare(cluster: &str) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let all = addresses(6);
        let (clients, peers) = all.split_at(3);
        let mut text = format!(
            "cluster = {cluster:?}\ndata = {:?}\nsnapshot_log_bytes = 100000\n",
            folder.path()
        );
        for (id, (client, peer)) in (1..).zip(clients.iter().zip(peers)) {
            text += &format!("[[nodes]]\nid = {id}\nclient = \"{client}\"\npeer = \"{peer}\"\n");
        }
        let config = folder.path().join("node.toml");
        fs::write(&config, text).unwrap();
        let clients = clients.to_vec();
        Self { folder, config, children: vec![None, None, None], clients, program: PROGRAM.into() }
    }

    fn command(&self, verb: &str, place: usize) -> Command {
        let id = place + 1;
        let mut command = Command::new(&self.program);
        command.arg(verb).arg("--config").arg(&self.config).args(["--node", &id.to_string()]);
        command.arg("--data").arg(self.folder.path().join(format!("node-{id}")));
        command
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn boot(&mut self, place: usize) {
        let log = self.folder.path().join(format!("log-{}", place + 1));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let child = self.command("start", place).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.children[place] = Some(child);
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, place: usize) {
        if let Some(mut child) = self.children[place].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub(crate) async fn terminate(&mut self, place: usize) {
        let child = self.children[place].as_mut().unwrap();
        kill_process(Pid::from_child(child), Signal::TERM).unwrap();
        until("the node exits", || std::future::ready(child.try_wait().unwrap().is_some())).await;
        let status = self.children[place].take().unwrap().wait().unwrap();
        assert!(status.success(), "{status}");
    }

    /// Waits until a node serves linearizable reads and connects to it.
    pub(crate) async fn ready_client(&self, place: usize) -> Client {
        let connect = || Client::connect(self.clients[place]);
        until("the node serves reads", || async {
            let Ok(client) = connect().await else { return false };
            client.get("ready").await.is_ok()
        })
        .await;
        connect().await.unwrap()
    }

    /// Lets a node stand still, or go on.
    pub(crate) fn pause(&self, place: usize, still: bool) {
        let signal = if still { Signal::STOP } else { Signal::CONT };
        let child = self.children[place].as_ref().unwrap();
        kill_process(Pid::from_child(child), signal).unwrap();
    }

    /// The place of the node that leads.
    pub(crate) async fn leader(&self) -> usize {
        let late = Instant::now() + PATIENCE;
        loop {
            for (place, address) in self.clients.iter().enumerate() {
                let Ok(client) = Client::connect(*address).await else { continue };
                let Ok(status) = client.status().await else { continue };
                if status.leader == place as u64 + 1 {
                    return place;
                }
            }
            assert!(Instant::now() < late, "nobody leads");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        (0..3).for_each(|place| self.kill(place));
        if std::thread::panicking() {
            for id in 1..=3 {
                let log = fs::read_to_string(self.folder.path().join(format!("log-{id}")));
                println!("node {id} said:\n{}", log.unwrap_or_default());
            }
        }
    }
}
