//! A key-value server on `ranges`. `README.md` in this directory shows how to run it.
//!
//! `service` is the replicated logic, `data` serves clients on every core, and `admin` serves
//! operators on threads that may block.

mod admin;
mod data;
mod service;

use std::net::{SocketAddr, TcpListener};
use std::process::ExitCode;
use std::{env, fs};

use ranges::Node;
use serde::Deserialize;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    client_address: SocketAddr,
    admin_address: SocketAddr,
    /// Allows addresses beyond loopback, although neither port has authentication.
    #[serde(default)]
    insecure_clients: bool,
    ranges: ranges::Config,
}

/// Starts the node on the database that `RANGE_STORE_DATABASE` names.
#[allow(unexpected_cfgs, reason = "a copy of this program need not have the feature")]
fn start(config: ranges::Config) -> Result<Node<service::Store>> {
    match &*env::var_os("RANGE_STORE_DATABASE").unwrap_or_default().to_string_lossy() {
        "" => Ok(Node::start(config, service::Store)?),
        #[cfg(feature = "rocksdb")]
        "rocksdb" => {
            let dir = config.data.join("rocksdb");
            let storage = ranges::storage::RocksStorage::open(dir, config.cache_bytes)?;
            Ok(Node::builder(config, service::Store).storage(storage).start()?)
        }
        other => Err(format!(
            "RANGE_STORE_DATABASE is {other:?}; unset it, or set it to \"rocksdb\" and build with \
             `--features rocksdb`"
        )
        .into()),
    }
}

/// Runs a node until the process is killed.
pub(crate) fn run(path: &str) -> Result {
    tracing_subscriber::fmt::init();
    let text = fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let Settings { client_address, admin_address, insecure_clients, mut ranges } =
        toml::from_str(&text)?;
    for address in [client_address, admin_address] {
        if !address.ip().is_loopback() && !insecure_clients {
            let remedy = "use a loopback address, or set `insecure_clients = true`";
            return Err(format!("refusing to open {address} to anyone; {remedy}").into());
        }
    }
    // This program has little heap of its own, so a trim is short.
    ranges.trim_heap = true;
    let operators = TcpListener::bind(admin_address)
        .map_err(|error| format!("cannot listen on {admin_address}: {error}"))?;

    let node = start(ranges)?;
    let client = node.client();
    let listen = move |shard| data::listen(shard, client_address, client);
    for task in node.engine().spawn_on_each(listen)? {
        task.wait()?.map_err(|error| format!("cannot listen on {client_address}: {error}"))?;
    }
    println!("serving clients on {client_address} and operators on {admin_address}");
    admin::listen(&operators, &node);
    Ok(())
}

fn main() -> ExitCode {
    let result = match &Vec::from_iter(env::args())[..] {
        [_, path] => run(path),
        _ => Err("usage: range_store CONFIG.toml".into()),
    };
    if let Err(error) = result {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
