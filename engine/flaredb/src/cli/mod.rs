//! The command line.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod console;
pub(crate) mod dev;
pub(crate) mod dial;
pub(crate) mod generate;
mod inspect;
pub(crate) mod load;
pub(crate) mod selftest;

use std::io::{IsTerminal, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use tracing_subscriber::EnvFilter;

use self::admin::AdminOptions;
use self::backup::{BackupOptions, RestoreOptions, SalvageOptions};
use self::console::{StatusOptions, TopOptions};
use self::dev::DevOptions;
use self::generate::GenerateOptions;
use self::inspect::InspectOptions;
use self::selftest::SelftestOptions;
use crate::config::{Config, ConfigError, Partial, nodes, number_or_word};
use crate::server::node::Node;

const EXAMPLES: &str = "\
Examples:
  flaredb dev                          three nodes on this machine, clients on 7001 to 7003
  flaredb dev --load 10s               the same, driven for ten seconds
  flaredb start --config node.toml     one node of a cluster
  flaredb top                          what it does, drawn on the terminal
  flaredb admin status                 who holds and leads what
  flaredb inspect wal verify DIR       whether the log of a core is whole
  redis-cli -c -p 7001 set greeting hello";

/// How long the main thread sleeps between looks at what may end the program.
const LOOK: Duration = Duration::from_millis(50);

#[derive(Debug, Parser)]
#[command(name = "flaredb", version, about, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a whole cluster in this process, on loopback, to try things
    #[command(after_help = "Examples:
  flaredb dev
  flaredb dev --nodes 5 --port 7101 --data ./flaredb-data
  flaredb dev --cores 2 --groups 12 --load 10s")]
    Dev(DevOptions),
    /// Run one node of a cluster
    #[command(after_help = "Examples:
  flaredb start --config node.toml
  flaredb start --config node.toml --check
  flaredb start --config node4.toml --join
  FLAREDB_CORES=4 flaredb start --config node.toml --node 2")]
    Start(Box<StartOptions>),
    /// Check a configuration file and say what is wrong with it
    CheckConfig {
        /// The file
        #[arg(default_value = "node.toml")]
        config: PathBuf,
    },
    /// Change who is of a running cluster, and who holds what
    #[command(after_help = "Examples:
  flaredb admin status
  flaredb admin --at 10.0.0.1:7000 node add 4 --peer 10.0.0.4:7100 --client 10.0.0.4:7000
  flaredb admin node replace 3 4
  flaredb admin group transfer 7 2
  flaredb admin --cacert ca.pem status                 where clients speak TLS
The password is taken from FLAREDB_PASSWORD.
A command that was stopped is finished by the same command.")]
    Admin(AdminOptions),
    /// Write all keys of a cluster to a file that Redis can load as well
    #[command(after_help = "\
Each group is in it as it was at one moment, with every write that was acknowledged before the
backup began. The cluster goes on meanwhile.

Examples:
  flaredb backup nightly.rdb
  flaredb backup --at 10.0.0.1:7000 nightly.rdb
  flaredb backup - | zstd > nightly.rdb.zst
The password is taken from FLAREDB_PASSWORD.")]
    Backup(BackupOptions),
    /// Write the keys of such a file, or of one that Redis has saved, to a cluster
    #[command(after_help = "\
The cluster may have other nodes and another number of groups than the one that was saved.

Examples:
  flaredb restore nightly.rdb
  flaredb restore --replace nightly.rdb                over the keys that are there
  zstd -dc nightly.rdb.zst | flaredb restore -
  redis-cli -h old --rdb dump.rdb && flaredb restore dump.rdb")]
    Restore(RestoreOptions),
    /// Write the keys that stopped nodes hold to such a file, when too few are left to run
    #[command(after_help = "\
For the day on which most nodes are lost for good. Nothing in the folders is changed. Of each group
the replica counts that came furthest: what was acknowledged last may be missing if most replicas
are on other nodes, and a write may be there that was not acknowledged.

Examples:
  flaredb salvage rest.rdb /var/lib/flaredb
  flaredb salvage rest.rdb /mnt/node-1 /mnt/node-3     the folders of two nodes
  flaredb restore --at 10.0.0.9:7000 rest.rdb          into a new cluster")]
    Salvage(SalvageOptions),
    /// Look into the files of a node that is stopped
    Inspect(InspectOptions),
    /// Tell how a cluster is; the exit code is 1 if a node or a leader is missing
    Status(StatusOptions),
    /// Show what a cluster does: nodes, cores, log, groups
    #[command(after_help = "Examples:
  flaredb top
  flaredb top --at 10.0.0.1:9700
  flaredb top --once --json --at 10.0.0.1:9700,10.0.0.2:9701")]
    Top(TopOptions),
    /// Measure the disk and the network that a node is to have
    #[command(after_help = "Examples:
  flaredb selftest disk /var/lib/flaredb
  flaredb selftest net 10.0.0.1:7000 10.0.0.2:7000
  flaredb selftest net --cacert ca.pem 10.0.0.1:7000   where clients speak TLS")]
    Selftest(SelftestOptions),
    /// Write files for other programs
    #[command(after_help = "Examples:
  flaredb generate systemd > /etc/systemd/system/flaredb.service
  flaredb generate grafana > flaredb.json
  flaredb generate completions bash > /etc/bash_completion.d/flaredb")]
    Generate(GenerateOptions),
}

#[derive(Debug, Args)]
struct StartOptions {
    /// The configuration file
    #[arg(long)]
    config: Option<PathBuf>,
    /// Print the settings in force and where they come from, and start nothing
    #[arg(long)]
    check: bool,
    /// Which of the nodes this is
    #[arg(long)]
    node: Option<u64>,
    /// The name of the cluster
    #[arg(long)]
    cluster: Option<String>,
    /// All nodes: 1=peer:port/client:port,2=...
    #[arg(long)]
    nodes: Option<String>,
    /// Come to a cluster that runs, and hold nothing until told to with `flaredb admin`
    #[arg(long)]
    join: bool,
    /// The data folder
    #[arg(long)]
    data: Option<PathBuf>,
    /// Cores to use, or auto
    #[arg(long)]
    cores: Option<String>,
    /// Groups of the whole cluster
    #[arg(long)]
    groups: Option<usize>,
    /// Replicas of each group
    #[arg(long)]
    replicas: Option<usize>,
    /// Whether each core's thread is pinned
    #[arg(long)]
    pin: Option<bool>,
    /// Whether leaders serve reads on leases
    #[arg(long)]
    read_leases: Option<bool>,
    /// How the log becomes durable: auto, dsync, flush or blocking
    #[arg(long)]
    log_sync: Option<String>,
    /// What to do about damage of the log: fail or isolate
    #[arg(long)]
    on_log_damage: Option<String>,
    /// Bytes of a log segment
    #[arg(long)]
    segment_bytes: Option<u64>,
    /// Bytes that the log of a core should not take more than
    #[arg(long)]
    log_bytes_max: Option<u64>,
    /// Bytes of a group's log between two snapshots
    #[arg(long)]
    snapshot_log_bytes: Option<u64>,
    /// Bytes of the longest value
    #[arg(long)]
    value_bytes_max: Option<usize>,
    /// Bytes that keys may take in memory; beyond it writes are refused that need more
    #[arg(long)]
    memory_bytes_max: Option<u64>,
    /// What clients take for a node: node, or core for a port and a part of the slots each
    #[arg(long)]
    client_endpoint: Option<String>,
    /// Where health, metrics and the page of the node are served: 127.0.0.1:9700
    #[arg(long)]
    http: Option<SocketAddr>,
    /// What is logged
    #[arg(long)]
    log: Option<String>,
    /// Whether it is logged as JSON
    #[arg(long)]
    log_json: Option<bool>,
}

impl StartOptions {
    fn config(&self) -> Result<Config, ConfigError> {
        let file = self.config.as_deref().map(Partial::from_file).transpose()?.unwrap_or_default();
        let environment = Partial::from_environment(std::env::vars_os())?;
        let flags = Partial {
            node: self.node,
            cluster: self.cluster.clone(),
            nodes: self.nodes.as_deref().map(nodes).transpose()?,
            join: self.join.then_some(true),
            data: self.data.clone(),
            cores: self.cores.as_deref().map(number_or_word),
            groups: self.groups,
            replicas: self.replicas,
            pin: self.pin,
            read_leases: self.read_leases,
            log_sync: self.log_sync.clone(),
            on_log_damage: self.on_log_damage.clone(),
            segment_bytes: self.segment_bytes,
            log_bytes_max: self.log_bytes_max,
            snapshot_log_bytes: self.snapshot_log_bytes,
            value_bytes_max: self.value_bytes_max,
            memory_bytes_max: self.memory_bytes_max,
            // A password on the command line could be read by every user of the machine.
            password: None,
            client_endpoint: self.client_endpoint.clone(),
            http: self.http,
            log: self.log.clone(),
            log_json: self.log_json,
            // What belongs together stands together, in the file.
            tls: None,
            client_tls: None,
            limits: None,
            tuning: None,
        };
        Config::merge(&file, &environment, &flags)
    }
}

/// Runs the program: the exit code is 0 if all went well, 1 if it did not, 2 if it was called
/// wrongly.
#[must_use]
pub fn run() -> ExitCode {
    let verb = Cli::parse().command;
    if !matches!(verb, Verb::Dev(_) | Verb::Start(_)) {
        // Who reads the output may have seen enough: `flaredb admin status | head`.
        // SAFETY: no other thread runs yet, and the usual action of a signal needs nothing.
        unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    }
    match verb {
        Verb::Dev(options) => {
            log_to_stderr(&options.log, false);
            match dev::run(&options, &stop_flag()) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => fail(1, &error),
            }
        }
        Verb::Start(options) => match options.config() {
            Ok(config) if options.check => {
                print!("{}", config.describe());
                ExitCode::SUCCESS
            }
            Ok(config) => start(&config),
            Err(error) => fail(2, &error),
        },
        Verb::CheckConfig { config } => {
            let none = Partial::default();
            let checked =
                Partial::from_file(&config).and_then(|file| Config::merge(&file, &none, &none));
            match checked {
                Ok(_) => {
                    println!("{} is a valid configuration", config.display());
                    ExitCode::SUCCESS
                }
                Err(error) => fail(2, &error),
            }
        }
        Verb::Admin(options) => ended(admin::run(&options)),
        Verb::Backup(options) => ended(backup::backup(&options)),
        Verb::Restore(options) => ended(backup::restore(&options)),
        Verb::Salvage(options) => ended(backup::salvage(&options)),
        Verb::Inspect(options) => match inspect::run(&options) {
            Ok(code) => code,
            Err(error) => fail(2, &error),
        },
        Verb::Status(options) => console::status(&options).unwrap_or_else(|error| fail(1, &error)),
        Verb::Top(options) => console::top(&options).unwrap_or_else(|error| fail(1, &error)),
        Verb::Selftest(options) => ended(selftest::run(&options)),
        Verb::Generate(options) => {
            say(&generate::text(&options, &mut Cli::command()));
            ExitCode::SUCCESS
        }
    }
}

/// Prints a text; who has stopped reading does not want the rest.
pub(crate) fn say(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

fn ended<E: std::error::Error>(result: Result<(), E>) -> ExitCode {
    result.map_or_else(|error| fail(1, &error), |()| ExitCode::SUCCESS)
}

fn start(config: &Config) -> ExitCode {
    log_to_stderr(&config.log, config.log_json);
    let stop = stop_flag();
    let node = match Node::start(config) {
        Ok(node) => node,
        Err(error) => return fail(1, &error),
    };
    let fsync = node.fsync_text();
    println!("node {} of cluster {} is up; an fsync takes {fsync}", config.node, config.cluster);
    if let Some(addr) = node.http_addr() {
        println!("page, metrics and health: http://{addr}/");
    }
    while !stop.load(Ordering::Relaxed) && node.is_running() {
        std::thread::sleep(LOOK);
    }
    if !node.is_running() {
        eprintln!(
            "flaredb: a core of node {} has failed and the node ends; see the log",
            config.node
        );
        return ExitCode::FAILURE;
    }
    println!("shutting down");
    node.shutdown();
    ExitCode::SUCCESS
}

fn fail(code: u8, error: &dyn std::error::Error) -> ExitCode {
    eprintln!("flaredb: {error}");
    ExitCode::from(code)
}

/// A flag that SIGINT and SIGTERM set.
fn stop_flag() -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    let set = Arc::clone(&stop);
    if let Err(error) = ctrlc::set_handler(move || set.store(true, Ordering::Relaxed)) {
        eprintln!("flaredb: signals cannot be caught ({error}); end it with SIGKILL");
    }
    stop
}

fn log_to_stderr(filter: &str, json: bool) {
    let colours = std::io::stderr().is_terminal();
    // Glommio warns of locked memory that it does without. What the filter says of it counts more.
    let filter = EnvFilter::try_new(format!("glommio=error,{filter}"))
        .unwrap_or_else(|_| EnvFilter::new("glommio=error,info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // A second subscriber is refused; the first one goes on.
    let _ = match json {
        true => log.json().flatten_event(true).try_init(),
        false => log.with_ansi(colours).try_init(),
    };
}
