//! The `flaredb` command line: argument parsing and one module per subcommand.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod console;
pub(crate) mod dev;
pub(crate) mod dial;
pub(crate) mod generate;
mod import;
mod inspect;
pub(crate) mod load;
mod self_healing;
pub(crate) mod selftest;
mod start;
mod startup;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use server_common::address::wait_for_names;
use server_common::log::log_to_stderr;
use server_common::signals::stop_flag;
use server_common::{data_dir, print_line, systemd};
use signal_hook::consts::SIGPIPE;

use self::admin::AdminOptions;
use self::backup::{BackupOptions, RestoreOptions, SalvageOptions};
use self::console::{StatusOptions, TopOptions};
use self::dev::DevOptions;
use self::generate::Generate;
use self::import::ImportOptions;
use self::inspect::InspectOptions;
use self::selftest::SelftestOptions;
use self::start::StartOptions;
use crate::config::{Config, Sources};
use crate::server::node::Node;
use crate::state::Port;

const EXAMPLES: &str = "\
Examples:
  flaredb dev                          Run three local nodes on client ports 7001 to 7003
  flaredb dev --load 10s               Run them under load for ten seconds
  flaredb start --config node.toml     Run one node of a cluster
  flaredb top                          Watch cluster activity
  flaredb admin status                 Show replica placement and leaders
  flaredb inspect wal verify DIR       Check a core's WAL for corruption
  redis-cli -c -p 7001 set greeting hello";

/// Interval between checks for a signal or a failed core.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a joining node keeps asking the cluster for its group count, and how often.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Parser)]
#[command(name = "flaredb", version, after_help = EXAMPLES)]
#[command(about = "A sharded, replicated, Redis-compatible key-value server")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local development cluster in one process
    #[command(after_help = "Examples:
  flaredb dev
  flaredb dev --nodes 5 --port 7101 --data ./flaredb-data
  flaredb dev --cores 2 --groups 12 --load 10s")]
    Dev(DevOptions),
    /// Run one node of a cluster
    #[command(after_help = "\
Flags override environment variables, which override the configuration file. `node`, `cluster`,
`nodes` and `data` must be set in one of the three. Tables, such as [tls] and [limits], can be set
only in the file. Sizes take a unit, such as 64MB or 2GiB.

Environment:
  FLAREDB_PASSWORD  Client password (`password` in the file). Without it, only local clients
                    are served
  FLAREDB_HTTP_PASSWORD  Password of the HTTP port (`http_password` in the file)

Examples:
  flaredb start --config node.toml
  flaredb start --config node.toml --check
  flaredb start --config node.toml --standalone 127.0.0.1:6379
  flaredb start --config node4.toml --join
  FLAREDB_CORES=4 flaredb start --config node.toml --node 2")]
    Start(Box<StartOptions>),
    /// Validate a configuration file, ignoring environment variables
    CheckConfig {
        /// Configuration file (TOML)
        #[arg(default_value = "node.toml", value_name = "FILE")]
        config: PathBuf,
    },
    /// Manage cluster membership, replica placement and hash slots
    #[command(after_help = "\
To resume an interrupted command, run it again.

Examples:
  flaredb admin status
  flaredb admin --at 10.0.0.1:7000 node add 4 --peer 10.0.0.4:7100 --client 10.0.0.4:7000
  flaredb admin node replace 3 4
  flaredb admin group transfer 7 2
  flaredb admin group split 7
  flaredb admin --cacert ca.pem status                 Connect with TLS

Environment:
  FLAREDB_USER      User to authenticate as [default: default]
  FLAREDB_PASSWORD  Its password, if the nodes require one

Append _FILE to the name of a password variable to read the password from a file.")]
    Admin(AdminOptions),
    /// Back up a running cluster to a Redis-compatible RDB file
    #[command(after_help = "\
The backup contains every write acknowledged before it started. All keys are captured at one
point in time, for which writes pause briefly. The cluster keeps serving requests.

An existing file is replaced only if it is an RDB file with at most twice as many keys.

Examples:
  flaredb backup nightly.rdb
  flaredb backup --at 10.0.0.1:7000 nightly.rdb
  flaredb backup --field-ttl valkey dump.rdb           Write a file for Valkey 9
  flaredb backup - | zstd > nightly.rdb.zst

Environment:
  FLAREDB_USER      User to authenticate as [default: default]
  FLAREDB_PASSWORD  Its password, if the nodes require one

Append _FILE to the name of a password variable to read the password from a file.")]
    Backup(BackupOptions),
    /// Restore a backup or a Redis RDB file into a running cluster
    #[command(after_help = "\
The whole file is validated before the first key is written. Standard input is first copied to a
temporary file in TMPDIR (default: /var/tmp). The target cluster may have different nodes and a
different group count than the source.

Examples:
  flaredb restore nightly.rdb
  flaredb restore --replace nightly.rdb                Overwrite existing keys
  flaredb restore --dry-run dump.rdb                   Show what would be restored
  zstd -dc nightly.rdb.zst | flaredb restore -
  redis-cli -h old --rdb dump.rdb && flaredb restore dump.rdb

Environment:
  FLAREDB_USER      User to authenticate as [default: default]
  FLAREDB_PASSWORD  Its password, if the nodes require one

Append _FILE to the name of a password variable to read the password from a file.")]
    Restore(RestoreOptions),
    /// Copy a live Redis or Valkey into a running cluster, and follow its writes
    #[command(after_help = "\
The import runs until it is stopped; run it again to resume. The cluster must not serve
applications before a run with --cut-over has succeeded.

Examples:
  flaredb import --from redis://old:6379               Copy the keys and follow changes
  flaredb import --from redis://old:6379 --cut-over    Verify and finish, once writes have stopped
  flaredb import --from redis://old:6379 --cut-over --pause-source 5m
  flaredb import --from redis://old:6379 --cut-over --scan

Environment:
  IMPORT_SOURCE_USER      User on the source, unless the URL has one
  IMPORT_SOURCE_PASSWORD  Password on the source, unless the URL has one
  FLAREDB_USER            User to authenticate as [default: default]
  FLAREDB_PASSWORD        Its password, if the nodes require one

Append _FILE to the name of a password variable to read the password from a file.")]
    Import(Box<ImportOptions>),
    /// Recover keys from stopped nodes to an RDB file after quorum is lost
    #[command(after_help = "\
Use this when a majority of nodes is permanently lost. The data directories are not modified. Each
group is read from its most up-to-date replica. Recent acknowledged writes may be missing if a
majority of the group's replicas was on other nodes, and unacknowledged writes may be included.

Examples:
  flaredb salvage rest.rdb /var/lib/flaredb
  flaredb salvage rest.rdb /mnt/node-1 /mnt/node-3     Combine two surviving nodes
  flaredb restore --at 10.0.0.9:7000 rest.rdb          Load the result into a new cluster")]
    Salvage(SalvageOptions),
    /// Inspect a node's data files
    Inspect(InspectOptions),
    /// Show cluster health; exit with code 1 if a node, a leader or a replica is missing
    Status(StatusOptions),
    /// Show live activity of nodes, cores, WALs and groups
    #[command(after_help = "Examples:
  flaredb top
  flaredb top --at 10.0.0.1:9700
  flaredb top --once --json --at 10.0.0.1:9700,10.0.0.2:9701")]
    Top(TopOptions),
    /// Measure disk or network performance
    #[command(after_help = "Examples:
  flaredb selftest disk /var/lib/flaredb
  flaredb selftest net 10.0.0.1:7000 10.0.0.2:7000
  flaredb selftest net --cacert ca.pem 10.0.0.1:7000   Connect with TLS")]
    Selftest(SelftestOptions),
    /// Generate secrets, certificates, completions, or files for systemd, Kubernetes and monitoring
    #[command(
        subcommand,
        after_help = "Examples:
  flaredb generate secret /etc/flaredb/cluster-secret
  flaredb generate certs --config node.toml --out certs
  flaredb generate systemd > /etc/systemd/system/flaredb.service
  flaredb generate kubernetes --image registry.example/flaredb:1 > flaredb.yaml
  flaredb generate grafana > flaredb.json
  flaredb generate completions bash > /etc/bash_completion.d/flaredb"
    )]
    Generate(Generate),
}

/// Runs the `flaredb` command line. Returns exit code 0 on success, 1 on failure, and 2 on a usage
/// or configuration error or a failed `inspect`.
pub fn run() -> ExitCode {
    let matches = Cli::command().get_matches();
    let command = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command;
    if !matches!(command, Command::Dev(_) | Command::Start(_)) {
        // The reader may close the pipe early, as in `flaredb admin status | head`. Without the
        // handler, a closed pipe is an ordinary write error.
        let always = Arc::new(AtomicBool::new(true));
        let _ = signal_hook::flag::register_conditional_default(SIGPIPE, always);
    }
    match command {
        Command::Dev(options) => {
            log_to_stderr(&options.log, false);
            match dev::run(&options, &stop_flag("flaredb")) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => fail(1, &error),
            }
        }
        Command::Start(options) if options.check => match options.config(&matches) {
            Ok(config) => report_valid(&config, &config.describe()),
            Err(error) => fail(2, &error),
        },
        Command::Start(options) => match wait_for_names("flaredb", || options.config(&matches)) {
            Ok(config) => start(config),
            Err(error) => fail(startup::config_exit_code(&error), &error),
        },
        Command::CheckConfig { config } => {
            match Sources::from_file(&config).and_then(Config::new) {
                Ok(valid) => report_valid(
                    &valid,
                    &format!("{} is a valid configuration\n", config.display()),
                ),
                Err(error) => fail(2, &error),
            }
        }
        Command::Admin(options) => exit_code(admin::run(&options)),
        Command::Backup(options) => exit_code(backup::backup(&options)),
        Command::Restore(options) => exit_code(backup::restore(&options)),
        Command::Import(options) => exit_code(import::run(&options)),
        Command::Salvage(options) => exit_code(backup::salvage(&options)),
        Command::Inspect(options) => match inspect::run(&options) {
            Ok(code) => code,
            Err(error) => fail(2, &error),
        },
        Command::Status(options) => {
            console::status(&options).unwrap_or_else(|error| fail(1, &error))
        }
        Command::Top(options) => console::top(&options).unwrap_or_else(|error| fail(1, &error)),
        Command::Selftest(options) => exit_code(selftest::run(&options)),
        Command::Generate(command) => match command.run(&mut Cli::command()) {
            Ok(text) => {
                print_stdout(&text);
                ExitCode::SUCCESS
            }
            Err(error) => fail(1, &*error),
        },
    }
}

/// Writes to standard output, ignoring errors such as a closed pipe.
pub(crate) fn print_stdout(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Prints `report`, unless a start would refuse the peer port or the data directory.
fn report_valid(config: &Config, report: &str) -> ExitCode {
    if let Err(error) = config.check_peer_port() {
        return fail(2, &error);
    }
    if let Err(error) = engine::check_data_directory(&config.data) {
        return fail(2, &error);
    }
    startup::print_warnings(config);
    print!("{report}");
    ExitCode::SUCCESS
}

fn exit_code<E: std::error::Error>(result: Result<(), E>) -> ExitCode {
    result.map_or_else(|error| fail(1, &error), |()| ExitCode::SUCCESS)
}

/// Asks the other nodes for the initial group count until one answers or the timeout expires.
fn learn_groups(config: &mut Config) -> std::io::Result<()> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut warned = false;
    while let Err(error) = config.learn_groups() {
        if Instant::now() > deadline {
            return Err(std::io::Error::other(format!(
                "cannot learn the cluster's group count: {error}. Check `cluster`, `nodes`, and \
                 the cluster secret or [tls], or set `groups` to the count that the cluster \
                 started with"
            )));
        }
        if !std::mem::replace(&mut warned, true) {
            tracing::warn!("waiting for a node to report the cluster's group count: {error}");
        }
        std::thread::sleep(JOIN_RETRY_INTERVAL);
    }
    tracing::info!(groups = config.groups, "learned the cluster's initial group count");
    Ok(())
}

fn start(mut config: Config) -> ExitCode {
    log_to_stderr(&config.values.log, config.values.log_json);
    data_dir::warning(&config.data).inspect(|warning| tracing::warn!("{warning}"));
    startup::fit_file_limit(&mut config, 1);
    // Both before a joining node waits for its cluster.
    if let Err(error) = config.check_peer_port() {
        return fail(2, &error);
    }
    if let Err(error) = engine::check_data_directory(&config.data) {
        return fail(systemd::config_error_code(), &error);
    }
    let is_set_to_join = config.values.join;
    if let Err(error) = config.find_cluster() {
        // The start reports an unreadable file with the right exit code.
        tracing::debug!(%error, "failed to look for a running cluster");
    }
    if config.lacks_groups()
        && let Err(error) = learn_groups(&mut config)
    {
        if is_set_to_join {
            return fail(1, &error);
        }
        // A founder may list none of the current members. A wrong count fails the handshake.
        tracing::warn!(%error, groups = config.groups, "assuming the default group count");
    }
    let stop = stop_flag("flaredb");
    let is_self_healing = config.is_self_healing();
    let node = match Node::start_with(&config, |server| backup::schedule::load(&config, server)) {
        Ok(node) => node,
        Err(error) => return fail(startup::exit_code(&error), &error),
    };
    let founder = match is_self_healing.then(|| self_healing::start(&config, &node)).transpose() {
        Ok(thread) => thread,
        Err(error) => return fail(1, &error),
    };
    let backups = match backup::schedule::start(&config, &node) {
        Ok(thread) => thread,
        Err(error) => return fail(1, &error),
    };
    let _reclaimer = startup::reclaim_memory([&node]);
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify the service manager");
    }
    let fsync = node.fsync_text();
    print_line!("node {} of cluster {} is up; fsync latency: {fsync}", config.node, config.cluster);
    if let Some(addr) = node.standalone_addr() {
        print_line!("standalone port: {addr}");
    }
    for (name, port) in [("Sentinel", Port::Sentinel), ("replica", Port::Replica)] {
        if let Some(addr) = node.server().listen_addr(&node.view(), port) {
            print_line!("{name} port: {addr}");
        }
    }
    if let Some(addr) = node.http_addr() {
        let scheme = if config.values.http_tls.is_some() { "https" } else { "http" };
        print_line!("status page, metrics and health: {scheme}://{addr}/");
    }
    while !stop.load(Ordering::Relaxed) && node.is_running() {
        std::thread::sleep(POLL_INTERVAL);
    }
    if !node.is_running() {
        eprintln!(
            "flaredb: a core of node {} has failed, so the node is stopping; see the log",
            config.node
        );
        return ExitCode::FAILURE;
    }
    print_line!("shutting down");
    drop((backups, founder));
    node.shutdown();
    ExitCode::SUCCESS
}

fn fail(code: u8, error: &dyn std::error::Error) -> ExitCode {
    eprintln!("flaredb: {error}");
    ExitCode::from(code)
}
