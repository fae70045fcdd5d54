//! The child process that runs one node of `ranges`, and the harness's control of it.

use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use engine::ShardHandle;
use ranges::kv::{Get, KeyValue};
use ranges::remote::ServeOptions;
use ranges::{Client, Config, Node, NodeBuilder, Placement, Service, Status};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::bank::{self, Bank};
use super::reminders::{self, Reminders};
use super::server::{PendingReply, ServerArgs, encode, reply, serve};
use crate::error::{BenchError, Context};
use crate::load::{Reply, Request, connect, decode_request, loaded_records};
use crate::peers::Cluster;

const CONTROL_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a parsed command on a service, or returns `None` if it is invalid.
type Submit<S> = fn(&Client<S>, Reply) -> Option<PendingReply>;

type Probe<S> = fn(&Node<S>, u64, Duration) -> reminders::Result<reminders::Findings>;

/// A request of the harness to a node, which replies with the status of the cluster.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Call {
    Status,
    /// Replies with the node's address for remote clients instead.
    RemoteAddress,
    SetPlacement(Placement),
    SplitAt(Vec<u8>),
    /// Loads the records in bulk.
    Load {
        records: u64,
    },
    /// Measures timers, messages and watchers, and replies with the findings instead.
    Probe {
        timers: u64,
        millis: u32,
    },
}

/// Arguments of `bench ycsb-node`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Node ID, starting at 1.
    #[arg(long)]
    id: u64,
    /// Peer address of each node in ID order (repeatable).
    #[arg(long = "peer")]
    peers: Vec<SocketAddr>,
    /// Address on which to accept peers.
    #[arg(long)]
    listen_peer: SocketAddr,
    /// Address on which to accept the calls of the harness.
    #[arg(long)]
    control: SocketAddr,
    /// Host the accounts of the transaction workloads instead of records.
    #[arg(long)]
    bank: bool,
    /// Host the service of the outboxes workload instead of records.
    #[arg(long, conflicts_with = "bank")]
    reminders: bool,
    /// Accept remote clients too, on a free port.
    #[arg(long)]
    remote: bool,
    /// Keep the rows in RocksDB instead of the default database.
    #[cfg(feature = "rocksdb")]
    #[arg(long)]
    rocksdb: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs until the process is killed.
pub(crate) fn run(args: &NodeArgs) -> Result<(), BenchError> {
    let result = match (args.bank, args.reminders) {
        (true, _) => run_node(args, Bank, bank::submit, None),
        (_, true) => run_node(args, Reminders, reminders::submit, Some(reminders::probe)),
        _ => run_node(args, KeyValue, submit, None),
    };
    result.context("running a node")
}

fn run_node<S: Service>(
    args: &NodeArgs,
    service: S,
    submit: Submit<S>,
    probe: Option<Probe<S>>,
) -> io::Result<()> {
    let control = TcpListener::bind(args.control)?;
    let mut config = Config::new(args.id, &args.server.dir, (1..).zip(args.peers.clone()));
    config.listen = Some(args.listen_peer);
    config.cache_bytes = args.server.cache_bytes;
    config.trim_heap = true;
    let remote = args.remote.then(|| ServeOptions::new((args.server.listen.ip(), 0).into()));
    let builder = remote.into_iter().fold(Node::builder(config, service), NodeBuilder::serve);
    #[cfg(feature = "rocksdb")]
    let builder = match args.rocksdb {
        true => {
            let ServerArgs { dir, cache_bytes, .. } = &args.server;
            builder.storage(ranges::storage::RocksStorage::open(dir.join("rocksdb"), *cache_bytes)?)
        }
        false => builder,
    };
    let node = builder.start().map_err(io::Error::other)?;
    let (address, client) = (args.server.listen, node.client());
    let listeners =
        node.engine().spawn_on_each(move |shard| listen(shard, address, client, submit));
    for listener in listeners.map_err(io::Error::other)? {
        listener.wait().map_err(io::Error::other)??;
    }
    control.incoming().try_for_each(|stream| serve_control(stream?, &node, probe, &args.server.dir))
}

/// Opens this shard's listener on the port that all shards share.
async fn listen<S: Service>(
    shard: ShardHandle,
    address: SocketAddr,
    client: Client<S>,
    submit: Submit<S>,
) -> io::Result<()> {
    let mut listener = shard.bind(address)?;
    shard.clone().spawn(async move {
        while let Ok(stream) = listener.accept().await {
            let client = client.clone();
            shard.spawn(serve(stream, move |command| submit(&client, command)));
        }
    });
    Ok(())
}

fn submit(client: &Client<KeyValue>, command: Reply) -> Option<PendingReply> {
    Some(match decode_request(command)? {
        Request::Put { key, value } => reply(client.put(key, value), |_| encode([])),
        Request::Get { key } => {
            reply(client.get(&key), move |value| encode(value.as_deref().map(|it| [&key[..], it])))
        }
        Request::Scan { start, end, limit } => reply(client.scan(start..end, Get, limit), |page| {
            let records = page.items.iter();
            encode(records.map(|(key, value)| [&key[..], value.as_deref().unwrap_or_default()]))
        }),
    })
}

/// Replies to one [`call`]. `dir` is the node's data directory.
fn serve_control<S: Service>(
    mut stream: TcpStream,
    node: &Node<S>,
    probe: Option<Probe<S>>,
    dir: &Path,
) -> io::Result<()> {
    let admin = node.admin();
    let result = match serde_json::from_str(&io::read_to_string(&stream)?)? {
        Call::Probe { timers, millis } => {
            let probe = probe.ok_or(io::ErrorKind::Unsupported)?;
            let findings = probe(node, timers, Duration::from_millis(millis.into()));
            return stream.write_all(&serde_json::to_vec(&findings.map_err(|it| it.to_string()))?);
        }
        Call::RemoteAddress => {
            return stream.write_all(&serde_json::to_vec(&node.client_address())?);
        }
        Call::Status => Ok(()),
        Call::SetPlacement(placement) => admin.set_placement(placement),
        Call::SplitAt(key) => admin.split_at(key),
        Call::Load { records } => {
            let keys = loaded_records(records).map(|(key, value)| Ok((key, [("", value)])));
            admin.load(dir.with_extension("load"), keys, drop).map(drop)
        }
    };
    let status = result.and_then(|()| admin.status()).map_err(io::Error::other)?;
    stream.write_all(&serde_json::to_vec(&status)?)
}

/// Makes a call on the first node, and returns the status of the cluster.
pub(super) fn call(cluster: &Cluster, call: &Call) -> Result<Status, BenchError> {
    exchange(cluster, call)
}

pub(super) fn exchange<T: DeserializeOwned>(
    cluster: &Cluster,
    call: &Call,
) -> Result<T, BenchError> {
    let mut stream = connect(cluster.network().nodes()[0].http, CONTROL_TIMEOUT)?;
    let reply = stream
        .write_all(&serde_json::to_vec(call)?)
        .and_then(|()| stream.shutdown(Shutdown::Write))
        .and_then(|()| io::read_to_string(stream));
    Ok(serde_json::from_str(&reply.context("calling a node")?)?)
}
